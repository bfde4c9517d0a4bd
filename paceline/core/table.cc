#include "paceline/core/table.h"

#include <algorithm>
#include <functional>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core {

std::span<const float> Table::row(std::uint32_t number) const {
  PACELINE_CHECK(number < rows, "the table has the row");
  std::uint64_t first = number * columns;
  auto piece = pieces.begin();
  for (; first >= floats(*piece).size(); ++piece) first -= floats(*piece).size();
  return floats(*piece).subspan(first, columns);
}

Status RowGradient::add(std::uint64_t row, std::span<const float> values) {
  if (row >= rows_) return invalid(cat("row ", row, " is outside a table of ", rows_, " rows"));
  if (values.size() != columns_) {
    return invalid(cat("a row of the table has ", columns_, " values, not ", values.size()));
  }
  numbers_.push_back(static_cast<std::uint32_t>(row));
  values_.insert(values_.end(), values.begin(), values.end());
  return {};
}

void RowGradient::coalesce() {
  std::vector<std::pair<std::uint32_t, std::size_t>> entries;  // Each row with its arrival.
  entries.reserve(numbers_.size());
  for (const std::uint32_t row : numbers_) entries.emplace_back(row, entries.size());
  std::ranges::sort(entries);
  const std::vector<float> added = std::exchange(values_, {});
  values_.reserve(added.size());
  numbers_.clear();
  for (const auto& [row, index] : entries) {
    const auto values = std::span(added).subspan(index * columns_, columns_);
    if (!numbers_.empty() && numbers_.back() == row) {
      const auto sum = std::span(values_).last(columns_);
      std::ranges::transform(sum, values, sum.begin(), std::plus{});
    } else {
      numbers_.push_back(row);
      values_.insert(values_.end(), values.begin(), values.end());
    }
  }
}

}  // namespace paceline::core
