#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::train {

// A column with the mean and the standard deviation of its training rows.
struct Column {
  std::string name;
  std::size_t index = 0;  // Position in the training file.
  double mean = 0;
  double scale = 1;  // 1 for a constant column.

  float standardized(float value) const { return static_cast<float>((value - mean) / scale); }
  double restored(float value) const { return value * scale + mean; }
};

// A schema says how a table's rows become a model's inputs, and what the outputs mean. Each
// checkpoint has it as JSON in the metadata `inputs`, so a prediction needs no training data.
struct Schema {
  std::string checksum;     // Hash of all values. It lets the run refuse a worker with other data.
  std::size_t columns = 0;  // Number of columns in the training file.
  std::vector<Column> features;
  Column target;                    // Standardized only in a regression.
  std::vector<std::string> labels;  // [classes] Empty for a regression.

  bool is_regression() const { return labels.empty(); }
  Shape input_shape() const { return {1, 1, std::ssize(features)}; }
  std::int64_t outputs() const { return is_regression() ? 1 : std::ssize(labels); }
};

std::string to_json_text(const Schema& schema);
// Returns Code::Corruption for any text that is not a schema.
Result<Schema> parse_schema(std::string_view text);

// Returns the index of a column. The error names the nearest column of the file at `path`.
Result<std::size_t> find_column(const RowReader& rows, const std::string& name,
                                const std::string& path);
// Returns the error for a cell of the current row.
tl::unexpected<Error> bad_cell(const RowReader& rows, std::size_t column, std::string_view expected,
                               std::string_view fix);
// Returns a cell of the current row. It must be finite as a float32, or the error has `fix`.
Result<float> read_number(const RowReader& rows, std::size_t column, std::string_view fix);

}  // namespace paceline::train
