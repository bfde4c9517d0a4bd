#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Cyclic MDS (Raviv et al. 2017): one codeword of weight s + 1 of a cyclic code that contains (1,
// ..., 1), and its shifts. Nothing is drawn. Its coefficients are real only for odd n - s; complex
// ones would double the numbers sent, so that even n - s is refused.
Made make_cyclic_mds(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
