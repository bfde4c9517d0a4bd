#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Gives up exactness: any n - s workers give an estimate of the sum, whatever d. Each worker sends
// the plain sum of its d partitions.
//   placement=groups (default): as grouped with m = 1; a group of which nobody answered is left out
//     and the others are scaled up for it: unbiased where who is lost does not hang on the data.
//   placement=cyclic: the weights that come nearest to counting each partition once (least squares;
//     Raviv et al. 2017, Charles and Papailiopoulos 2018).
// Fewer than n - s are enough where they give the exact sum: one of each group; of cyclic
// placement, every g-th worker, g the greatest common divisor of n and d.
Made make_approximate(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
