#pragma once

#include <cstdint>
#include <filesystem>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/base/result.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/prepared/manifest.h"
#include "paceline/trainers/prepared/part_files.h"
#include "paceline/trainers/prepared/partition.h"
#include "paceline/trainers/prepared/prepare.h"
#include "paceline/trainers/prepared/time_split.h"
#include "paceline/trainers/tabular/profile.h"

// What the conversions of tables and of images share. Only prepare() and partition() call them.
namespace paceline::trainers {

struct Conversion {
  const store::RunSpec::Data& data;
  const Partitioning& partitioning;
  std::uint64_t seed;
  std::optional<Schema> schema;  // That of an earlier model. If empty, the data decides.
  std::filesystem::path folder;  // It exists, and has no parts.
  const OnProgress& on_progress;
};

// Converts the files by the spec's options, and writes the parts into the folder. It writes the
// manifest last. It fails if an input changes meanwhile.
Result<Manifest> convert(const store::RunSpec& spec, const Partitioning& partitioning,
                         const std::filesystem::path& folder, const OnProgress& on_progress);

// Returns a text that changes whenever the file changes, or an image in the folder.
Result<std::string> stamp_of_input(const std::filesystem::path& path);

// Each writes the parts' files, and returns their manifest.
Result<Manifest> convert_table(const Conversion& conversion);
Result<Manifest> convert_images(const Conversion& conversion);

// Assigns the samples of one input to the parts, in the order of the input. A random split takes
// one validation sample from each stretch of 1 / share samples. So it needs no count beforehand,
// and a file that is sorted by class gives each class its share.
class Splitter {
 public:
  Splitter(double validation_share, std::uint64_t seed);

  Split next();

 private:
  void draw();

  double share_;
  Rng rng_;
  std::uint64_t sample_ = 0;
  std::uint64_t stretch_ = 0;
  std::uint64_t held_out_ = 0;  // The next validation sample.
};

struct Input {
  std::vector<std::string> paths;  // At least one.
  std::string target;              // A column, or a .npy file.
  Splitter splitter;
  bool is_validation = false;
  std::optional<TimeSplit> time_split = {};  // Replaces the splitter in a time series.

  const std::string& path() const { return paths.front(); }
};
// Returns the training input, and then the validation input if the user has named one.
Result<std::vector<Input>> inputs_of(const Conversion& conversion);

// Only a schema of version 1 bounds its target. A run that resumes with it needs the same rows.
TargetEncoder::Outliers outliers_of(const Conversion& conversion, const Input& input);

// Opens a .npy file with one target for each sample.
Result<std::unique_ptr<RowReader>> open_targets(const std::string& path);

// Splits a list such as "a,b" that the user has typed.
std::vector<std::string> list_of_names(const std::string& text);
ColumnType target_type(store::LearningTask task);

// Deals the samples to the parts. Unless each file is a partition, it gives each stretch of P
// training samples to the P partitions in a random order. So the sizes differ by at most one, and
// a file that is sorted by class gives each partition its share of each class.
class PartWriters {
 public:
  // The splitters hold out `held_out` samples. If these exceed Partitioning::max_validation, the
  // validation set gets an evenly spaced subset, and the others are training samples.
  PartWriters(const Conversion& conversion, const Schema& schema, std::uint64_t held_out);

  // `file` is the sample's index in Input::paths.
  Status add(Split split, std::size_t file, std::span<const float> values, float target);
  // Completes the manifest.
  Result<Manifest> finish(Manifest manifest);

 private:
  bool keeps_for_validation();
  std::size_t next_partition();
  Status check_none_is_empty(const Manifest& manifest) const;

  const Partitioning& partitioning_;
  std::vector<PartWriter> partitions_;
  PartWriter validation_;
  Rng rng_;
  std::vector<std::size_t> stretch_;  // Partitions that still get a sample of this stretch.
  std::uint64_t held_out_;
  std::uint64_t credit_ = 0;  // A validation sample costs held_out_.
};

}  // namespace paceline::trainers
