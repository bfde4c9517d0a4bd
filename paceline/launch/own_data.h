#pragma once

#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/prepared/manifest.h"
#include "paceline/trainers/prepared/partition.h"
#include "paceline/trainers/prepared/prepare.h"

// The command line's side of training on the user's own files: a table or images.
namespace paceline::launch {

// Returns the keys of [data] that only own files have, as far as the spec sets them.
std::vector<std::string> own_data_keys(const store::RunSpec::Data& data);

// Returns whether the user means own files, and no built-in data set. The user has set `keys`.
bool names_own_data(const store::RunSpec& given, const store::KeySet& keys);

struct OwnData {
  std::string prepared;  // The value of data.prepared.
  // Settings that train this data well without tuning. bench/system/tables.py compares them with
  // scikit-learn.
  std::vector<store::Override> defaults;
};
// Prepares the data of a new or resumed run.
Result<OwnData> load_own_data(store::RunSpec given, const store::KeySet& keys);

// Works like trainers::partition(), and shows its progress on standard error. It applies
// --init-from, and refuses an option without an effect.
Result<trainers::Manifest> partition_own_data(store::RunSpec given,
                                              const trainers::Partitioning& partitioning,
                                              const std::string& folder);

// Works like trainers::prepare(), and shows its progress on standard error.
Result<trainers::PreparedData> prepare_with_progress(const store::RunSpec& spec);

// Returns notices that say what became of each column, and where the prepared data is.
std::vector<std::string> preparation_report(const store::RunSpec::Data& data,
                                            const trainers::Manifest& manifest);

}  // namespace paceline::launch
