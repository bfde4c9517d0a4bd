#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"

namespace paceline::coding {

// An interpolative decomposition of a matrix [p, q] of rank R has R of its rows, and the weights
// that make the other rows from them. These are R (p + q - R) floats, and no code can send fewer
// (docs/explanation/low-rank.md).
struct Interpolation {
  std::vector<std::uint32_t> rows;  // [R] Indices of the chosen rows, in ascending order.
  std::vector<float> weights;       // [p - R, R] For each other row, in ascending order.
};

// Chooses up to `max_rank` rows of the row-major `matrix`, by a pivoted QR decomposition of a
// random projection (Halko, Martinsson and Tropp 2011, section 5.2). It takes fewer rows if they
// suffice. The same matrix always gives the same result.
//
// Returns null if the projection overflows. If the matrix has a higher rank, the result is only an
// approximation. decompose() in decomposed_word.h checks that.
std::optional<Interpolation> interpolate(std::span<const float> matrix, const TensorShape& shape,
                                         std::uint32_t max_rank);

}  // namespace paceline::coding
