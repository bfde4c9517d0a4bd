#pragma once

#include <algorithm>
#include <iterator>
#include <ranges>
#include <vector>

namespace paceline {

// Returns the middle value, or the smaller of the two in the middle. There must be a value.
template <std::ranges::common_range Values>
std::ranges::range_value_t<Values> lower_median(const Values& values) {
  std::vector<std::ranges::range_value_t<Values>> all(values.begin(), values.end());
  const auto middle = all.begin() + (std::ssize(all) - 1) / 2;
  std::ranges::nth_element(all, middle);
  return *middle;
}

}  // namespace paceline
