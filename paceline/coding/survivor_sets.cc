#include "paceline/coding/survivor_sets.h"

#include <algorithm>
#include <numeric>
#include <span>

namespace paceline::coding {

std::size_t count_sets(std::uint32_t workers, std::uint32_t missing, std::size_t limit) {
  double count = 1;
  for (std::uint32_t i = 0; i < missing; ++i) {
    count = count * (workers - i) / (i + 1);
    if (count >= static_cast<double>(limit)) return limit;
  }
  return static_cast<std::size_t>(count + 0.5);
}

std::vector<Missing> missing_sets(std::uint32_t workers, std::uint32_t missing, std::size_t limit,
                                  Rng rng) {
  std::vector<Missing> sets;
  if (count_sets(workers, missing, limit + 1) <= limit) {
    Missing set(missing);
    std::iota(set.begin(), set.end(), 0U);
    while (true) {
      sets.push_back(set);
      std::uint32_t at = missing;  // Find the last member that can still move up.
      while (at > 0 && set[at - 1] == workers - missing + at - 1) --at;
      if (at == 0) return sets;
      std::iota(set.begin() + at - 1, set.end(), set[at - 1] + 1);
    }
  }
  const auto add_run = [&](std::uint32_t first, std::uint32_t stride) {
    Missing& set = sets.emplace_back(missing);
    for (std::uint32_t i = 0; i < missing; ++i) set[i] = (first + i * stride) % workers;
    std::ranges::sort(set);
  };
  for (std::uint32_t first = 0; first < workers; ++first) add_run(first, 1);
  for (std::uint32_t stride = 2; stride <= workers / 2; ++stride) {
    if (missing <= workers / std::gcd(stride, workers)) add_run(stride, stride);
  }
  std::vector<std::uint32_t> all(workers);
  std::iota(all.begin(), all.end(), 0U);
  while (sets.size() < limit) {
    rng.shuffle(std::span(all));
    Missing& set = sets.emplace_back(all.begin(), all.begin() + missing);
    std::ranges::sort(set);
  }
  return sets;
}

std::vector<std::uint32_t> without(std::uint32_t workers, std::span<const std::uint32_t> others) {
  std::vector<std::uint32_t> there;
  for (std::uint32_t w = 0; w < workers; ++w) {
    if (!std::ranges::binary_search(others, w)) there.push_back(w);
  }
  return there;
}

}  // namespace paceline::coding
