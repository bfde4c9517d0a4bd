#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// The default (after Kadhe, Koyluoglu and Ramchandran 2020): groups of at least d workers, each
// with d partitions that all of its workers compute. They all know the group's sum, and a small MDS
// code of d places protects its m = d - s components: any m places suffice. Uneven numbers of
// workers make some groups larger: whoever is beyond d repeats another's place, so that neither the
// number of workers nor who is missing makes the condition worse than that of s missing of d. With
// m = 1 a payload is the plain sum, decoded by one survivor of each group: the same bits whoever
// answered.
Made make_grouped(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
