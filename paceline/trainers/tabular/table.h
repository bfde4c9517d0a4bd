#pragma once

#include <cstdint>
#include <deque>
#include <string>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/tabular/schema.h"

namespace paceline::store {
struct RunSpec;
}

namespace paceline::train {

// A user's CSV or .npy file in memory, with a random split into training and validation rows. It
// needs about 4.2 bytes for each value, also while it loads.
class Table {
 public:
  // Reads the file that the section [data] describes. run.seed decides the split.
  static Result<Table> load(const store::RunSpec& config);

  const Schema& schema() const { return schema_; }
  std::uint64_t size(Split split) const;
  // Writes the sample's standardized features. Returns its class, or its standardized target.
  float read(Split split, std::uint64_t sample, float* features) const;
  // Returns a line such as "512 training rows, 57 validation rows, 30 features; ...".
  std::string description() const;

 private:
  Table() = default;
  std::uint64_t row_of(Split split, std::uint64_t sample) const;
  void measure_columns();

  Schema schema_;
  // A vector would need up to three times its size while it grows.
  std::deque<float> features_;  // [rows, features]
  std::deque<float> targets_;   // [rows]
  std::uint64_t validation_rows_ = 0;
  std::uint64_t split_seed_ = 0;
};

// Checks that the files exist and have the named columns. It reads no rows.
Status check_table_files(const store::RunSpec& config);

}  // namespace paceline::train
