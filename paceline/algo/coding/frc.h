#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Makes a fractional repetition code (Tandon et al. 2017) with n / (s + 1) groups of s + 1 workers.
// A group has s + 1 partitions. Each of its workers computes them all and sends their plain sum, in
// partition order. The decoder only adds the payloads of each group's lowest survivor, so the
// result has the same bits whichever workers answered. More than s workers may be missing, as long
// as every group has a survivor.
Made make_frc(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
