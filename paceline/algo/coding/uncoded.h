#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Gives each worker d partitions of its own, so all workers must answer. This is the baseline for
// the other codes. With n / (s + 1) workers and d = s + 1, it computes the same sums in the same
// order as frc:s with n workers.
Made make_uncoded(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
