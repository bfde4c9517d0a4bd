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
#include "paceline/trainers/prepared/prepare.h"
#include "paceline/trainers/tabular/profile.h"

// What the conversions of tables and of images share. Only prepare() calls them.
namespace paceline::train {

struct Conversion {
  const store::RunSpec::Data& data;
  std::uint64_t seed;
  std::optional<Schema> schema;  // That of an earlier model. If empty, the data decides.
  std::filesystem::path folder;  // It exists, and is empty.
  const OnProgress& on_progress;
};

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
  std::string path;
  std::string target;  // A column, or a .npy file.
  Splitter splitter;
  bool is_validation = false;
};
// Returns the training input, and then the validation input if the user has named one.
Result<std::vector<Input>> inputs_of(const Conversion& conversion);

// The user's validation data keeps all its rows, so that the score hides no large error.
TargetEncoder::Outliers outliers_of(const Conversion& conversion, const Input& input);

// Opens a .npy file with one target for each sample.
Result<std::unique_ptr<RowReader>> open_targets(const std::string& path);

// Splits a list such as "a,b" that the user has typed.
std::vector<std::string> list_of_names(const std::string& text);
ColumnType target_type(store::LearningTask task);

class PartWriters {
 public:
  PartWriters(const std::filesystem::path& folder, const Schema& schema);

  Status add(Split split, std::span<const float> values, float target);
  // Completes the manifest. Errors call the input `path`.
  Result<Manifest> finish(Manifest manifest, const std::string& path);

 private:
  PartWriter train_;
  PartWriter validation_;
};

}  // namespace paceline::train
