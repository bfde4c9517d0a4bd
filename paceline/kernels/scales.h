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
  for (Index r = 0; r < matrix.rows; ++r) {
    const float* const row = matrix.row(r);
    for_values(columns, [=](Index c) { scratch[c] = max(scratch[c], magnitude(row[c])); });
  }
  const float largest = largest_magnitude(scratch, columns);
  for_values(columns, [=](Index c) {
    scales[c] = scale_code(scratch[c] / largest);
    scratch[c] = 1 / scale_of(scales[c]);
  });
  for_tasks(matrix.rows, [&](Index r) {
    float* const row = matrix.row(r);
    const auto size = [=](Index c) { return magnitude_bits(row[c] * scratch[c]); };
    scales[columns + r] = scale_code(float_of(thread_max(columns, size)) / largest);
    const float inverse = 1 / scale_of(scales[columns + r]);
    for (Index c = 0; c < columns; ++c) row[c] = row[c] * scratch[c] * inverse;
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

// Works like equilibrate(), but gives the rows and columns about equal norms (Sinkhorn and Knopp
// 1967). That suits a codec whose noise follows the norm. The magnitudes must not be far above 1.
// It needs one float of scratch memory for each row, and two for each column.
inline void equilibrate_norms(const Matrix& matrix, Byte* scales, float* scratch) {
  constexpr float kTiny = 1e-30F;  // Keeps the inverse of a zero row or column finite.
  const Index columns = matrix.columns;
  float* const of_columns = scratch;
  float* const weights = scratch + columns;
  float* const of_rows = scratch + 2 * columns;
  for_values(columns, [=](Index c) { of_columns[c] = 1; });
  // In the first round, one large column may decide the norms of all rows.
  for (int round = 0; round < 2; ++round) {
    for_values(columns, [=](Index c) {
      weights[c] = 1 / (of_columns[c] + kTiny);
      of_columns[c] = 0;
    });
    for (Index r = 0; r < matrix.rows; ++r) {
      const float* const row = matrix.row(r);
      const float square = team_sum(columns, [=](Index c) { return row[c] * row[c] * weights[c]; });
      const float weight = 1 / (square + kTiny);
      for_values(columns, [=](Index c) { of_columns[c] += row[c] * row[c] * weight; });
      for_tasks(1, [=](Index) { of_rows[r] = square; });
    }
  }
  encode_norms(of_columns, columns, scales);
  encode_norms(of_rows, matrix.rows, scales + columns);
  for (Index r = 0; r < matrix.rows; ++r) {
    float* const row = matrix.row(r);
    const float of_row = of_rows[r];
    for_values(columns, [=](Index c) { row[c] *= of_row * of_columns[c]; });
  }
}

// Undoes both functions for `count` values of the matrix, from index `first` on.
inline void rescale(const Byte* scales, Index columns, Index first, Index count, float* values) {
  visit_runs(columns, first, count, [=](Index row, Index column, Index offset, Index length) {
    const float of_row = scale_of(scales[columns + row]);
    for_values(length,
               [=](Index i) { values[offset + i] *= of_row * scale_of(scales[column + i]); });
  });
}

}  // namespace paceline::kernels
