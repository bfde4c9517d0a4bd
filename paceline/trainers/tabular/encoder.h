#pragma once

#include <cstddef>
#include <optional>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/cells.h"
#include "paceline/trainers/tabular/schema.h"

// A row reaches a model in two steps. A RowEncoder turns each cell into one float, its *code*. A
// prepared data set stores these codes. expand() then makes the model's inputs, which are far more
// if a column has many categories.
namespace paceline::trainers {

// Tells the user what became of a column.
struct ColumnNote {
  std::string column;
  std::string text;
  bool is_warning = false;  // The model lacks data that the user may expect it to have.
  bool operator==(const ColumnNote&) const = default;
};

// Returns what a reader needs to read a further file like the training file.
CsvHints csv_hints(const Schema& schema);

// Returns the positions of these columns. As in NumPy, -1 is the last one. One error names all
// columns that the file at `path` lacks.
Result<std::vector<std::size_t>> find_columns(const RowReader& rows,
                                              std::span<const std::string> names,
                                              const std::string& path);

class RowEncoder {
 public:
  // Finds the schema's features in the file: by name if both have a header, or else by position.
  // The schema must outlive the encoder.
  static Result<RowEncoder> bind(const Schema& schema, const RowReader& rows,
                                 const std::string& path);

  // Writes the current row's codes [features]. A code is a standardized number, or the index of a
  // category. It is NaN for a missing number and for an unknown category. An ambiguous cell is an
  // error.
  Status encode(const RowReader& rows, std::span<float> codes);
  std::size_t position_of(std::size_t feature) const { return features_[feature].position; }
  bool uses(std::size_t position) const;  // Whether that column of the file is a feature.
  // Describes the cells so far that the model does not get as they are.
  std::vector<ColumnNote> notes() const;

 private:
  struct Feature {
    const Column* column = nullptr;
    std::size_t position = 0;
    std::unordered_map<std::string, float> codes = {};
    CellCount unknown = {};  // Texts among numbers, or values that are not categories.
    CellCount clipped = {};
    std::uint64_t missing = 0;
  };

  explicit RowEncoder(const Schema& schema) : cells_(schema.missing) {}
  Cell read_cell(const RowReader& rows, const Feature& feature) const;
  float code_of(const RowReader& rows, Feature& feature) const;

  CellReader cells_;
  std::vector<Feature> features_;
};

class TargetEncoder {
 public:
  // What happens to the rows of a regression whose target lies outside the schema's bounds.
  enum class Outliers : bool { LeaveOut, Keep };

  TargetEncoder(const Schema& schema, Outliers outliers);  // The schema must outlive the encoder.

  // Returns the current row's class, or its standardized target. Returns nothing for a row that
  // must be left out, and an error for a class that the schema lacks.
  Result<std::optional<float>> encode(const RowReader& rows, std::size_t position);
  // Describes the rows that were left out.
  std::vector<ColumnNote> notes() const;

 private:
  const Schema& schema_;
  Outliers outlier_rows_;
  CellReader cells_;
  std::unordered_map<std::string, float> classes_;
  bool has_only_numbers_ = true;
  CellCount missing_;
  CellCount texts_;
  CellCount outliers_;
};

// Writes the inputs [Schema::input_shape()] of one row's codes. It accepts any floats as codes.
void expand(std::span<const Column> features, const float* codes, float* inputs);

}  // namespace paceline::trainers
