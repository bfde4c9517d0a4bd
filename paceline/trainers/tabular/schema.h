#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::trainers {

inline constexpr std::size_t kMaxClasses = 10'000;

// A column is numeric or categorical. All statistics are those of the training rows.
struct Column {
  std::string name;
  std::size_t index = 0;  // Position in the training file.

  // A number is clipped to [low, high], and standardized. A missing one gets the mean.
  double mean = 0;
  double scale = 1;
  double low = -1e100;
  double high = 1e100;
  bool marks_missing = false;  // A second input is 1 for a missing number, and 0 otherwise.

  // Each category has one input (one-hot encoding). All are 0 for a rare or unseen value.
  std::vector<std::string> categories = {};
  // A column with few integers gives its number, and then a feature with the same name and index
  // that has these categories, in ascending order. A number sets the input of the nearest one.
  std::vector<double> integers = {};

  // A column of dates gives several features in a row, which have the same name and index.
  std::optional<DatePart> date_part = {};
  bool orders_rows = false;  // The table is a time series, and this feature is its time.

  bool is_categorical() const { return !categories.empty() || !integers.empty(); }
  std::size_t inputs() const {
    return is_categorical() ? categories.size() + integers.size() : marks_missing ? 2 : 1;
  }
  float standardized(double value) const;
  double restored(float value) const { return value * scale + mean; }
  bool operator==(const Column&) const = default;
};

// The model gets (pixel - mean) / scale of each channel.
struct ImageInputs {
  Shape shape;
  bool is_uint8 = true;  // Pixels run from 0 to 255. Otherwise they have the unit of their source.
  std::vector<double> mean = {};   // [channels]
  std::vector<double> scale = {};  // [channels]
  // The value of white if the training files had 16-bit images, such as 4095, and otherwise 0.
  // A 16-bit image keeps its values, and an 8-bit image is scaled to this range.
  std::int64_t white_level = 0;
  bool operator==(const ImageInputs&) const = default;
};

// A schema says how a sample becomes a model's inputs, and what the outputs mean. Each checkpoint
// has it as JSON in the metadata `inputs`, so a prediction needs no training data.
struct Schema {
  std::vector<Column> features;      // Empty for images.
  std::optional<ImageInputs> image;  // Empty for a table.
  Column target;  // Standardized only in a regression. Only version 1 sets its bounds.
  std::vector<std::string> labels;  // [classes] Sorted. Empty for a regression.

  // The remaining members describe the training file, and help to read further files.
  std::size_t columns = 0;
  bool has_header = false;
  bool has_decimal_comma = false;
  CsvFormat format;                  // Before version 3, only what the user has set.
  std::vector<std::string> missing;  // Texts that mark a missing value.

  // A model needs its cells as its version has read them. Version 1 knows no title and no typeset
  // numbers. Version 2 reads "68" as 2068, and knows fewer forms of the time of day. Version 3
  // has no Column::integers.
  std::size_t version = kSchemaVersion;

  bool is_regression() const { return labels.empty(); }
  Shape input_shape() const;
  std::int64_t outputs() const { return is_regression() ? 1 : std::ssize(labels); }
  bool operator==(const Schema&) const = default;
};

nlohmann::ordered_json to_json(const Schema& schema);
// Both return Code::Corruption for anything that is not a usable schema.
Result<Schema> schema_from_json(const nlohmann::ordered_json& json);
Result<Schema> parse_schema(std::string_view text);

// Returns the error for a label that a trained model does not have.
tl::unexpected<Error> unknown_class(std::string_view label, const Schema& schema,
                                    std::string where);

// Sorts labels by their values if all are numbers, and by their bytes otherwise.
void sort_labels(std::vector<std::string>& labels);

}  // namespace paceline::trainers
