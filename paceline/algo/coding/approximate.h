#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Makes an approximate code: any n - s workers give an estimate of the sum, for any d. Each worker
// sends the plain sum of its d partitions.
//   placement=groups (default) works like `grouped` with m = 1. The decoder omits a group that has
//     no survivor and scales up the others. This is unbiased if failures do not depend on the data.
//   placement=cyclic uses the weights that come nearest to counting each partition once (least
//     squares; Raviv et al. 2017, Charles and Papailiopoulos 2018).
// Fewer than n - s workers are enough if they give the exact sum. With groups, that needs one
// worker of each group. With cyclic placement, it needs every g-th worker, where g = gcd(n, d).
Made make_approximate(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
