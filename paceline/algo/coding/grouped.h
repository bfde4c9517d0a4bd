#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Makes the default code (after Kadhe, Koyluoglu and Ramchandran 2020). Each group has at least d
// workers, and they all compute the group's d partitions. So they all know the group's sum. A small
// MDS code of d places protects its m = d - s components: any m places suffice. If d does not
// divide n, some groups are larger, and each extra worker repeats another worker's place. So the
// conditioning is never worse than with s of d workers missing, for any n and any missing workers.
// With m = 1 a payload is the plain sum and the decoder uses one survivor of each group. The result
// then has the same bits whichever workers answered.
Made make_grouped(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
