#pragma once

#include "paceline/kernels/matrix.h"

// Equilibration of a matrix: each column, and then each row, is divided by its largest magnitude.
//
// An input that is 1,000 times as large as the others makes one column of the gradient that large.
// In a block with that column, the other values would round to zero. Error feedback would deliver
// them in rare bursts, which inflate Adam's second moment, and those weights would hardly learn.
//
// `scales` has one byte for each column, and then one for each row. A byte stands for a factor
// between 2^-32 and 1, with eight steps for each power of two. Any bytes are valid.
namespace paceline::kernels {

// A scale keeps three of a float's 23 mantissa bits.
inline constexpr Word kScaleShift = 20;

// Bytes of the scales, padded to whole floats.
constexpr Index scales_size(Index rows, Index columns) {
  return count_groups(rows + columns, sizeof(float)) * sizeof(float);
}

inline float scale_of(Word code) { return float_of(bits_of(1.0F) - (code << kScaleShift)); }

// Rounds up to the next scale. A NaN, such as 0 / 0, gets the scale 1.
inline Byte scale_code(float ratio) {
  const Word below_one = bits_of(1.0F) - min(bits_of(ratio), bits_of(1.0F));
  return static_cast<Byte>(min(below_one >> kScaleShift, 255U));
}

// Writes the scales, and divides the values by them. The largest magnitude stays the same. It needs
// one float of scratch memory for each column.
inline void equilibrate(const Matrix& matrix, Byte* scales, float* scratch) {
  const Index columns = matrix.columns;
  for_values(columns, [=](Index c) { scratch[c] = 0; });
  for_columns(columns, [&](Index first, Index length) {
    float* const sizes = scratch + first;
    PACELINE_ROLLED
    for (Index r = 0; r < matrix.rows; r += 2) {  // Two rows at once save half of the stores.
      const float* const row = matrix.row(r) + first;
      const float* const next = r + 1 < matrix.rows ? row + columns : row;
      thread_values(length, [=](Index c) {
        sizes[c] = max(max(sizes[c], magnitude(row[c])), magnitude(next[c]));
      });
    }
  });
  const float largest = largest_magnitude(scratch, columns);
  for_values(columns, [=](Index c) {
    scales[c] = scale_code(scratch[c] / largest);
    scratch[c] = 1 / scale_of(scales[c]);
  });
  for_rows(matrix.rows, [&](Index r, auto threads) {
    float* const row = matrix.row(r);
    const auto size = [=](Index c) { return magnitude_bits(row[c] * scratch[c]); };
    const Byte code = scale_code(float_of(threads.max(columns, size)) / largest);
    threads.for_values(1, [=](Index) { scales[columns + r] = code; });
    const float inverse = 1 / scale_of(code);
    threads.for_values(columns, [=](Index c) { row[c] = row[c] * scratch[c] * inverse; });
  });
}

// Writes the scale of each squared norm, and replaces that norm by the scale's inverse.
inline void encode_norms(float* squares, Index count, Byte* scales) {
  const float largest = largest_magnitude(squares, count);
  for_values(count, [=](Index i) {
    scales[i] = scale_code(sqrt(squares[i] / largest));
    squares[i] = 1 / scale_of(scales[i]);
  });
}

// Keeps the inverse of a zero row or column finite.
inline constexpr float kTinySquare = 1e-30F;

// Writes the squared norm of each row, with these weights of the columns. Then it adds the squares
// of each column to `of_columns`, with the inverses of those norms as the weights of the rows.
inline void add_norms(const Matrix& matrix, const float* weights, float* of_rows,
                      float* of_columns) {
  for_warps(matrix.rows, [&](Index r) {
    const float* const row = matrix.row(r);
    const float square =
        Warp::sum(matrix.columns, [=](Index c) { return row[c] * row[c] * weights[c]; });
    Warp::for_values(1, [=](Index) { of_rows[r] = square; });
  });
  for_columns(matrix.columns, [&](Index first, Index length) {
    float* const sums = of_columns + first;
    PACELINE_ROLLED
    for (Index r = 0; r < matrix.rows; ++r) {
      const float* const row = matrix.row(r) + first;
      const float weight = 1 / (of_rows[r] + kTinySquare);
      thread_values(length, [=](Index c) { sums[c] += row[c] * row[c] * weight; });
    }
  });
}

// Works like equilibrate(), but gives the rows and columns about equal norms (Sinkhorn and Knopp
// 1967). That suits a codec whose noise follows the norm. The magnitudes must not be far above 1.
// It needs one float of scratch memory for each row, and two for each column.
inline void equilibrate_norms(const Matrix& matrix, Byte* scales, float* scratch) {
  const Index columns = matrix.columns;
  float* const of_columns = scratch;
  float* const weights = scratch + columns;
  float* const of_rows = scratch + 2 * columns;
  for_values(columns, [=](Index c) { of_columns[c] = 1; });
  // In the first round, one large column may decide the norms of all rows.
  for (int round = 0; round < 2; ++round) {
    for_values(columns, [=](Index c) {
      weights[c] = 1 / (of_columns[c] + kTinySquare);
      of_columns[c] = 0;
    });
    // One row for each warp stays in the cache for both passes.
    for (Index r = 0; r < matrix.rows; r += kTeamWarps) {
      const Matrix part{matrix.row(r), min(kTeamWarps, matrix.rows - r), columns};
      add_norms(part, weights, of_rows + r, of_columns);
    }
  }
  encode_norms(of_columns, columns, scales);
  encode_norms(of_rows, matrix.rows, scales + columns);
  for_runs(columns, 0, matrix.count(), [=](Index row, Index column, Index offset, Index length) {
    float* const run = matrix.values + offset;
    const float of_row = of_rows[row];
    thread_values(length, [=](Index i) { run[i] *= of_row * of_columns[column + i]; });
  });
}

// Undoes both functions for `count` values of the matrix, from index `first` on.
inline void rescale(const Byte* scales, Index columns, Index first, Index count, float* values) {
  for_runs(columns, first, count, [=](Index row, Index column, Index offset, Index length) {
    const float of_row = scale_of(scales[columns + row]);
    thread_values(length,
                  [=](Index i) { values[offset + i] *= of_row * scale_of(scales[column + i]); });
  });
}

}  // namespace paceline::kernels
