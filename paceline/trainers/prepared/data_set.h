#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>

#include "paceline/base/result.h"
#include "paceline/protocol/messages.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/prepared/manifest.h"

// A run trains on a built-in data set, or on the user's files after prepare() has converted them.
// These functions hide the difference from the commands and the workers.
namespace paceline::trainers {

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
Result<Examples> open_test_set(const store::RunSpec::Data& data);

// The training samples of one host. Indices count through all partitions, also the absent ones.
struct TrainingSet {
  Examples examples;  // It reads only samples for which open_samples() has succeeded.
  // Verifies and maps the partitions of these samples. It fails for a sample that this host lacks.
  // No other thread may use the set meanwhile.
  std::function<Status(std::span<const std::uint64_t> samples)> open_samples = [](auto) {
    return Status{};
  };
  protocol::DataPartitions partitions = {};  // Empty for data of one partition.
};
// Opens all partitions of this host at once, unless it has all and the run splits the data. Then
// the run decides which ones it needs, and it opens each one at its first use.
Result<TrainingSet> open_training_set(const store::RunSpec& spec);

}  // namespace paceline::trainers
