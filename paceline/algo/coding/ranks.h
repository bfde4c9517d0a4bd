#pragma once

#include <cstddef>

#include "paceline/base/tensor.h"

namespace paceline::coding {

// The sketch of a layer's mixed matrix M = P^T G Q [p, q] holds the first c columns, and the first
// r rows of the other columns. Either r >= c or r = p.
//     +---+-------+
//     | c |   r   |     c p + r (q - c) numbers; with c = r = R exactly R (p + q - R), the
//     |   +-------+     least that can determine a matrix of rank R.
//     |   |
//     +---+
constexpr std::size_t sketch_size(std::size_t p, std::size_t q, Ranks ranks) {
  return ranks.columns * p + ranks.rows * (q - ranks.columns);
}

}  // namespace paceline::coding
