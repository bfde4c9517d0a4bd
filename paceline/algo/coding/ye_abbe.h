#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Ye and Abbe 2018: as many partitions as workers, each worker computes d neighbouring ones and
// sends 1/m of a gradient, m = d - s, which is the least that linear codes can (their theorem 1).
Made make_ye_abbe(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
