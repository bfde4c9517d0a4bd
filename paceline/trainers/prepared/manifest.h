#pragma once

#include <cstdint>
#include <filesystem>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/protocol/messages.h"
#include "paceline/trainers/tabular/encoder.h"
#include "paceline/trainers/tabular/schema.h"

// A prepared data set is a folder that workers map without parsing (ADR 31):
//
//   manifest.json            the schema, and the size and the checksums of each part
//   NAME-inputs.npy          float32 [rows, features] with a table's codes (tabular/encoder.h), or
//                            uint8 or float32 [rows, channels, height, width] with pixels
//   NAME-targets.npy         float32 [rows] with classes, or standardized targets
//
// The parts are called "partition-0", "partition-1" and so on, and "validation". The training set
// is the concatenation of the partitions (ADR 32). A host's folder may lack some parts.
namespace paceline::trainers {

using protocol::kMaxPartitions;

std::string partition_name(std::size_t index);

struct Part {
  std::string name;
  std::uint64_t rows = 0;
  std::string inputs_sha256 = {};
  std::string targets_sha256 = {};
  std::vector<std::uint64_t> class_counts = {};  // [classes]
  double target_sum = 0;                         // Only a regression needs these two sums.
  double target_squares = 0;

  std::string inputs_file() const { return name + "-inputs.npy"; }
  std::string targets_file() const { return name + "-targets.npy"; }
  bool operator==(const Part&) const = default;
};

struct Manifest {
  Schema schema;
  std::vector<Part> partitions = {};  // From 1 to kMaxPartitions, and none is empty.
  Part validation = {"validation"};
  std::vector<ColumnNote> notes = {};

  // Returns the sums of the partitions' rows and statistics. That part has no files.
  Part training_set() const;
  std::vector<std::uint64_t> partition_sizes() const;  // [partitions] Rows.
  // Returns the schema with a checksum of all data. Workers and checkpoints carry this text, so a
  // run refuses a worker or a resume with other data.
  std::string inputs() const;
  bool operator==(const Manifest&) const = default;
};

std::string to_json_text(const Manifest& manifest);
// Returns Code::Corruption for any text that is not a usable manifest.
Result<Manifest> parse_manifest(std::string_view text);

std::filesystem::path manifest_file(const std::filesystem::path& folder);
bool is_prepared(const std::filesystem::path& folder);
Result<Manifest> read_manifest(const std::filesystem::path& folder);

// The validation scores of a model that ignores its inputs. It predicts the shares of the training
// set's classes. In a regression it predicts the validation set's mean, as R² requires. The
// training set's mean would be too easy to beat in a time series with a trend.
struct Baseline {
  std::optional<double> accuracy = {};
  std::optional<double> loss = {};
};
Baseline baseline_of(const Manifest& manifest);

// Returns Cramér's V between a sample's partition and its class. It is 0 if the partitions differ
// only by chance, or have no classes. It is near 1 if each partition has classes of its own.
double class_skew(const Manifest& manifest);

}  // namespace paceline::trainers
