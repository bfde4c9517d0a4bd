#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Heterogeneity-aware assignment (Wang et al. 2019): of k partitions each worker holds a number in
// proportion to its speed, each partition is at d workers, laid out around a circle; so all who do
// not straggle finish together. Any s may be missing, m = d - s as on any placement. Whoever is far
// slower than the others may hold nothing.
Made make_heterogeneous(Options& options, std::uint32_t workers, std::uint64_t seed);

// How many of `total` each gets, in proportion to `speeds` (> 0), none more than `most`: largest
// remainders, the lower id first. total: at most most * size.
std::vector<std::uint32_t> proportional(const std::vector<double>& speeds, std::uint32_t total,
                                        std::uint32_t most);

}  // namespace paceline::coding
