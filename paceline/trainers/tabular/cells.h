#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "paceline/trainers/tabular/row_reader.h"

// Training, validation and prediction must agree on what a cell means. All three read it here.
namespace paceline::trainers {

struct Cell {
  enum class Kind : std::uint8_t { Missing, Number, Text };
  Kind kind = Kind::Missing;
  double number = 0;  // Its square is finite. Infinity counts as a text.
};

class CellReader {
 public:
  // An empty cell and NaN are missing, and so is each of these texts or numbers.
  explicit CellReader(std::vector<std::string> missing);

  Cell read(const RowReader& rows, std::size_t column) const;

 private:
  std::vector<std::string> missing_texts_;
  std::vector<double> missing_numbers_;
};

// Returns the cell as a category or a label of bounded length. "1" and "1.0" are both "1", and a
// missing cell is the empty text.
std::string category_of(const RowReader& rows, std::size_t column, const Cell& cell);

// Returns the category of a DatePart::Weekday, such as "Mon".
std::string weekday_category(double weekday);

// Counts cells of one kind, and remembers the first one for a message.
struct CellCount {
  std::uint64_t count = 0;
  std::string example;  // "'n/a' at table.csv:12"

  void add(const RowReader& rows, std::size_t column);
};

}  // namespace paceline::trainers
