#pragma once

#include <string>
#include <string_view>
#include <vector>

namespace paceline::monitoring {

// Returns the width of a text, with one column for each character.
std::size_t columns_of(std::string_view text);
// Pads the cells of one column to the same width.
void align_cells(std::vector<std::vector<std::string>>& rows, std::size_t column, bool is_right);

// A Table aligns text for a terminal. Each column is as wide as its widest cell.
class Table {
 public:
  enum class Align { Left, Right };
  struct Column {
    std::string head;
    Align align = Align::Left;
  };
  explicit Table(std::vector<Column> columns);

  // Adds a row. It may have fewer cells than the table has columns, but not more.
  void add(std::vector<std::string> cells);
  // Returns the table, without spaces at the ends of its lines.
  std::string text() const;

 private:
  std::vector<Column> columns_;
  std::vector<std::vector<std::string>> rows_;
};

}  // namespace paceline::monitoring
