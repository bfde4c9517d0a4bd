#pragma once

#include "paceline/kernels/norms.h"

namespace paceline::kernels {

struct Matrix {  // In row-major order.
  float* values;
  Index rows;
  Index columns;

  Index count() const { return rows * columns; }
  float* row(Index index) const { return values + index * columns; }
};

// Cuts the columns into ranges. One thread calls visit(first column, length) for each range.
template <typename Visit>
void for_columns(Index columns, const Visit& visit) {
  for_runs(columns, 0, columns,
           [&](Index, Index, Index first, Index length) { visit(first, length); });
}

// Adds factor(r) times row r of the matrix to `sums`, for the four rows from `first_row` on. It
// uses `count` columns from `column` on. Missing rows count as zeros. The values must be finite.
// One thread runs it.
template <typename Factor>
void add_four_rows(const Matrix& matrix, Index first_row, const Factor& factor, Index column,
                   Index count, float* sums) {
  const float* rows[4];
  float factors[4];
  for (Index r = 0; r < 4; ++r) {
    const bool exists = first_row + r < matrix.rows;
    rows[r] = matrix.row(exists ? first_row + r : first_row) + column;
    factors[r] = exists ? factor(first_row + r) : 0;
  }
  thread_values(count, [=](Index i) {
    sums[i] += (factors[0] * rows[0][i] + factors[1] * rows[1][i]) +
               (factors[2] * rows[2][i] + factors[3] * rows[3][i]);
  });
}

// Sets product = left matrix.
inline void multiply(const Matrix& left, const Matrix& matrix, const Matrix& product) {
  for_values(product.count(), [=](Index i) { product.values[i] = 0; });
  for_columns(matrix.columns, [&](Index column, Index length) {
    PACELINE_ROLLED
    for (Index first = 0; first < matrix.rows; first += 4) {
      PACELINE_ROLLED
      for (Index r = 0; r < left.rows; ++r) {
        const auto factor = [&](Index i) { return left.row(r)[i]; };
        add_four_rows(matrix, first, factor, column, length, product.row(r) + column);
      }
    }
  });
}

// Sets product = right matrix^T.
inline void multiply_transposed(const Matrix& right, const Matrix& matrix, const Matrix& product) {
  for_warps(matrix.rows, [&](Index i) {
    const float* const row = matrix.row(i);
    for (Index r = 0; r < right.rows; ++r) {
      const float* const other = right.row(r);
      const float sum = Warp::sum(matrix.columns, [=](Index c) { return row[c] * other[c]; });
      Warp::for_values(1, [&](Index) { product.row(r)[i] = sum; });
    }
  });
}

// Gram-Schmidt, twice for each row. A row that depends on the earlier ones becomes zero. Its
// remainder is rounding error, which may repeat an earlier direction.
inline void orthonormalize(const Matrix& matrix) {
  constexpr float kMinRemainder = 1e-10F;  // Part of the row's squared norm.
  for (Index r = 0; r < matrix.rows; ++r) {
    float* const row = matrix.row(r);
    const auto dot = [&](const float* other) {
      return team_sum(matrix.columns, [=](Index i) { return row[i] * other[i]; });
    };
    const float min_square = kMinRemainder * dot(row) + 1e-30F;
    for (Index turn = 0; turn < 2 * r; ++turn) {
      const float* const earlier = matrix.row(turn % r);
      const float overlap = dot(earlier);
      for_values(matrix.columns, [=](Index i) { row[i] -= overlap * earlier[i]; });
    }
    const float square = dot(row);
    const float inverse = square > min_square ? 1 / sqrt(square) : 0;
    for_values(matrix.columns, [=](Index i) { row[i] *= inverse; });
  }
}

}  // namespace paceline::kernels
