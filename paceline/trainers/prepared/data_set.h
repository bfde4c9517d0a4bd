#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/prepared/manifest.h"

// A run trains on a built-in data set, or on the user's files after prepare() has converted them.
// These two functions hide the difference from the commands and the workers.
namespace paceline::train {

struct DataInfo {
  Shape shape;
  std::int64_t outputs = 0;  // The number of classes, or 1 for a regression.
  std::uint64_t train_samples = 0;
  std::uint64_t test_samples = 0;
  std::uint64_t worker_bytes = 0;  // A worker's private memory for the data. A mapping needs none.
  std::string inputs = {};         // How to make the model's inputs, for whoever loads it later.
  std::optional<Manifest> manifest = {};  // Empty for a built-in data set.
};

// Reads no samples.
Result<DataInfo> describe_data(const store::RunSpec::Data& data);
Result<Examples> open_examples(const store::RunSpec::Data& data, Split split);

}  // namespace paceline::train
