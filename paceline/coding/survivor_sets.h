#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/random.h"

namespace paceline::coding {

// Lists the missing workers in ascending order.
using Missing = std::vector<std::uint32_t>;

// Returns min(C(workers, missing), limit).
std::size_t count_sets(std::uint32_t workers, std::uint32_t missing, std::size_t limit);

// Returns all sets of `missing` (<= workers) workers if there are at most `limit` sets. Otherwise
// it returns, in this order:
//   (1) all runs of neighbours, also around the end, where cyclic codes are weakest;
//   (2) one run for each other stride, where codes that spread neighbours apart are weakest;
//   (3) random sets, until there are `limit` sets. The runs alone may exceed `limit`.
std::vector<Missing> missing_sets(std::uint32_t workers, std::uint32_t missing, std::size_t limit,
                                  Rng rng);

// Returns the workers that are not in `others`, which is sorted.
std::vector<std::uint32_t> without(std::uint32_t workers, std::span<const std::uint32_t> others);

}  // namespace paceline::coding
