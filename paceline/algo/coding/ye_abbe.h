#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Makes the code of Ye and Abbe 2018, with as many partitions as workers. Each worker computes d
// neighbouring partitions and sends 1/m of a gradient, where m = d - s. No linear code can send
// less (their theorem 1).
Made make_ye_abbe(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
