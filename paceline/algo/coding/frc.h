#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Fractional repetition (Tandon et al. 2017): n / (s + 1) groups of s + 1 workers; a group has s +
// 1 partitions, each of its workers computes them all and sends their plain sum, in partition
// order. Decoded by one survivor a group, the lowest: no arithmetic but the sum, so that the result
// has the same bits whoever answered. Decodes also with more than s missing, as long as every group
// has somebody.
Made make_frc(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
