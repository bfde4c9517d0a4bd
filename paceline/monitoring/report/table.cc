#include "paceline/monitoring/report/table.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/printable.h"

namespace paceline::monitoring {

// UTF-8 continuation bytes take no column.
std::size_t columns_of(std::string_view text) {
  return static_cast<std::size_t>(std::ranges::count_if(
      text, [](char c) { return (static_cast<unsigned char>(c) & 0xC0U) != 0x80U; }));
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
  std::vector<std::size_t> widths(columns_.size());
  for (const std::vector<std::string>& cells : rows_) {
    for (std::size_t i = 0; i < cells.size(); ++i)
      widths[i] = std::max(widths[i], columns_of(cells[i]));
  }

  std::string out;
  for (const std::vector<std::string>& cells : rows_) {
    std::string text;
    for (std::size_t i = 0; i < cells.size(); ++i) {
      const std::string fill(widths[i] - columns_of(cells[i]), ' ');
      if (i > 0) text += "  ";
      text += columns_[i].align == Align::Right ? fill + cells[i] : cells[i] + fill;
    }
    text.erase(text.find_last_not_of(' ') + 1);
    out += text + '\n';
  }
  return out;
}

}  // namespace paceline::monitoring
