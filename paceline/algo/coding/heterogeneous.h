#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Makes a code with heterogeneity-aware assignment (Wang et al. 2019). Each worker holds a share of
// the k partitions in proportion to its speed, so all workers that do not straggle finish together.
// The partitions lie around a circle, and d workers hold each one. Any s workers may be missing,
// and m = d - s as on any placement. A very slow worker may hold nothing.
Made make_heterogeneous(Options& options, std::uint32_t workers, std::uint64_t seed);

// Splits `total` in proportion to `speeds` (> 0), and gives no worker more than `most`. Ties go to
// the lower id. `total` is at most most * speeds.size().
std::vector<std::uint32_t> proportional(const std::vector<double>& speeds, std::uint32_t total,
                                        std::uint32_t most);

}  // namespace paceline::coding
