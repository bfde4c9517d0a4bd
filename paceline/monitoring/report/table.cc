#include "paceline/monitoring/report/table.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/printable.h"
#include "paceline/base/text.h"

namespace paceline::monitoring {

// UTF-8 continuation bytes take no column.
std::size_t columns_of(std::string_view text) {
  return static_cast<std::size_t>(std::ranges::count_if(
      text, [](char c) { return (static_cast<unsigned char>(c) & 0xC0U) != 0x80U; }));
}

void align_cells(std::vector<std::vector<std::string>>& rows, std::size_t column, bool is_right) {
  std::size_t width = 0;
  for (const auto& row : rows) width = std::max(width, columns_of(row[column]));
  for (auto& row : rows) {
    std::string& cell = row[column];
    cell.insert(is_right ? 0 : cell.size(), width - columns_of(cell), ' ');
  }
}

Table::Table(std::vector<Column> columns) : columns_(std::move(columns)) {
  std::vector<std::string> heads;
  for (const Column& column : columns_) heads.push_back(column.head);
  if (!std::ranges::all_of(heads, &std::string::empty)) rows_.push_back(std::move(heads));
}

void Table::add(std::vector<std::string> cells) {
  PACELINE_CHECK(cells.size() <= columns_.size(), "a row has no more cells than columns");
  for (std::string& cell : cells) cell = printable(cell);
  cells.resize(columns_.size());
  rows_.push_back(std::move(cells));
}

std::string Table::text() const {
  std::vector<std::vector<std::string>> rows = rows_;
  for (std::size_t i = 0; i < columns_.size(); ++i)
    align_cells(rows, i, columns_[i].align == Align::Right);

  std::string out;
  for (const std::vector<std::string>& cells : rows) {
    std::string text = join(cells, "  ");
    text.erase(text.find_last_not_of(' ') + 1);
    out += text + '\n';
  }
  return out;
}

}  // namespace paceline::monitoring
