#include "paceline/trainers/tabular/cells.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"

namespace paceline::trainers {

CellReader::CellReader(std::vector<std::string> missing) : missing_texts_(std::move(missing)) {
  for (const std::string& text : missing_texts_) {
    if (const auto number = parse_double(text)) missing_numbers_.push_back(*number);
  }
  missing_texts_.emplace_back();
}

Cell CellReader::read(const RowReader& rows, std::size_t column) const {
  constexpr double kMaxMagnitude = 1e100;
  if (const std::optional<double> number = rows.number(column)) {
    if (std::isnan(*number) || std::ranges::count(missing_numbers_, *number) > 0) return {};
    if (std::abs(*number) <= kMaxMagnitude) return {Cell::Kind::Number, *number};
  }
  if (std::ranges::count(missing_texts_, rows.text(column)) > 0) return {};
  return {Cell::Kind::Text};
}

std::string category_of(const RowReader& rows, std::size_t column, const Cell& cell) {
  constexpr std::size_t kMaxBytes = 200;
  constexpr double kMaxExactInteger = 0x1p53;
  if (cell.kind == Cell::Kind::Missing) return {};
  std::string text = rows.text(column);
  if (text.size() > kMaxBytes) return cat(quoted_cell(text), sha256_hex(text).substr(0, 16));
  // A code such as 007 keeps its spelling.
  const bool is_code = text.size() > 1 && text.front() == '0' && parse_uint(text);
  if (cell.kind == Cell::Kind::Text || is_code || std::abs(cell.number) >= kMaxExactInteger)
    return text;
  const bool is_integer = cell.number == std::trunc(cell.number);
  return is_integer ? cat(static_cast<std::int64_t>(cell.number)) : to_text(cell.number);
}

std::string weekday_category(double weekday) {
  constexpr std::array kNames{"Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"};
  return kNames.at(static_cast<std::size_t>(weekday));
}

void CellCount::add(const RowReader& rows, std::size_t column) {
  if (count++ > 0) return;
  const std::string place = rows.place();
  // Without its folder, the place is short and reads the same on all machines.
  example = cat(quoted_cell(rows.text(column)), " at ", place.substr(place.rfind('/') + 1));
}

}  // namespace paceline::trainers
