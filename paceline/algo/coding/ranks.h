#pragma once

#include <cstddef>

#include "paceline/base/tensor.h"

namespace paceline::coding {

// Of a layer's mixed matrix M = P^T G Q [p, q] are sent its first c columns and, of the others, the
// first r rows; r >= c, or r = p:
//     +---+-------+
//     | c |   r   |     c p + r (q - c) numbers; with c = r = R exactly R (p + q - R), the
//     |   +-------+     least that can determine a matrix of rank R.
//     |   |
//     +---+
constexpr std::size_t sketch_size(std::size_t p, std::size_t q, Ranks ranks) {
  return ranks.columns * p + ranks.rows * (q - ranks.columns);
}

}  // namespace paceline::coding
