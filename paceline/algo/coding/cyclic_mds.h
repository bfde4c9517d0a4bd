#pragma once

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Makes a cyclic MDS code (Raviv et al. 2017). It takes a cyclic code that contains (1, ..., 1),
// and uses one codeword of weight s + 1 and its shifts. Nothing is random. The coefficients are
// real only for odd n - s. Complex ones would double the payload, so an even n - s is an error.
Made make_cyclic_mds(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
