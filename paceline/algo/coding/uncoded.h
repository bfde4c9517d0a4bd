#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// d partitions a worker, each on that worker alone; all must answer. The base line of the others:
// with n / (s + 1) workers and d = s + 1 it makes the same sums, in the same order, as frc:s with
// n.
Made make_uncoded(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
