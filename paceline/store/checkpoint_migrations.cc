#include "paceline/store/checkpoint_migrations.h"

namespace paceline::store {

// Append a migration whenever the keys or the meaning of a checkpoint change (CONTRIBUTING.md).
// A change of the script's state gets an empty one, so that older versions refuse the checkpoint
// before a run begins. python/paceline/_state/migrations.py migrates that state.
const StoredFormat<nlohmann::json>& checkpoint_format() {
  static const StoredFormat<nlohmann::json> kFormat{
      .subject = "this checkpoint",
      .oldest = 1,
      .migrations = {
          [](nlohmann::json&) {},  // 2: the script's state has the backlogs of its averages.
          [](nlohmann::json&) {},  // 3: a schema may have a version and dates.
          [](nlohmann::json&) {},  // 4: a schema may have version 3.
          [](nlohmann::json&) {},  // 5: a state has the loop's variables, a schema version 4.
                                   //    An optimizer may have further names and options.
      }};
  return kFormat;
}

}  // namespace paceline::store
