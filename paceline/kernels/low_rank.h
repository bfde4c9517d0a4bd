#pragma once

#include "paceline/kernels/quantizer.h"
#include "paceline/kernels/scales.h"
#include "paceline/kernels/signs.h"

// The lossy codec `lowrank:R`. It sends a matrix as two Int4 factors of rank R, and the signs of
// the residual (signs.h). The factors come from one step of subspace iteration (Halko et al. 2011),
// as in PowerSGD (Vogels et al. 2019). PowerSGD keeps the residual for its next step. This codec
// sends it, so the result is unbiased and the sender needs no state.
//
// The bytes are the header, both factors, the scales and the signs.
namespace paceline::kernels {

struct LowRank {
  struct Header {
    Word seed;
    float unit;  // The largest magnitude. The other sections describe the matrix divided by it.
  };

  Index rows;
  Index columns;
  Index rank;  // With 0 there are no factors.
  // The residual has a scale for each row and column (scales.h). So a small row or column does not
  // get the noise of a large one.
  bool has_scales;

  // Offsets and size in bytes.
  constexpr Index right_offset() const { return sizeof(Header) + Quantizer{4}.size(rank * rows); }
  constexpr Index scales_offset() const {
    return right_offset() + Quantizer{4}.size(rank * columns);
  }
  constexpr Index signs_offset() const {
    return scales_offset() + (has_scales ? scales_size(rows, columns) : 0);
  }
  constexpr Index size() const { return signs_offset() + signs_size(rows * columns); }

  // The scratch memory begins with the flips and both factors. A factor has one row for each unit
  // of rank, and the product is left^T right.
  constexpr Index decoder_floats() const { return kSignFlips + rank * (rows + columns); }
  constexpr Index encoder_floats() const {
    return decoder_floats() + (has_scales ? rows + 2 * columns : 0);
  }
  Matrix right(float* scratch) const { return {scratch + kSignFlips, rank, columns}; }
  Matrix left(float* scratch) const { return {scratch + kSignFlips + rank * columns, rank, rows}; }

  // Encodes `values`, and uses as many floats of `work`, which may be `values`. `bytes` has zeros.
  // Returns false if a value is not finite, or so large that its estimate might overflow.
  bool encode(Word seed, const float* values, float* work, float* scratch, Byte* bytes) const {
    constexpr float kMaxUnit = 1e30F;
    constexpr float kMinRatio = 1e-15F;  // The squares of smaller values would be slow denormals.
    const Matrix matrix{work, rows, columns};
    const float largest = largest_magnitude(values, matrix.count());
    if (!(largest < kMaxUnit)) return false;
    if (largest < kMinMagnitude) return true;

    const Header header{seed, largest};
    for_tasks(1, [&](Index) { memcpy(bytes, &header, sizeof header); });
    const float inverse = 1 / largest;
    for_values(matrix.count(), [=](Index i) {
      work[i] = magnitude(values[i]) < kMinRatio * largest ? 0 : values[i] * inverse;
    });
    if (rank > 0) extract_factors(seed, matrix, scratch, bytes);
    if (has_scales) equilibrate_norms(matrix, bytes + scales_offset(), scratch + decoder_floats());
    draw_flips(seed, scratch);
    encode_signs(scratch, work, matrix.count(), bytes + signs_offset());
    return true;
  }

  // Prepares the scratch memory for decode(). Both accept any bytes.
  void begin_decoding(const Byte* bytes, float* scratch) const {
    draw_flips(header_of(bytes).seed, scratch);
    Quantizer{4}.decode(bytes + sizeof(Header), rank * rows, left(scratch).values);
    Quantizer{4}.decode(bytes + right_offset(), rank * columns, right(scratch).values);
  }

  // Writes `count` values from index `first` on, which is a multiple of kSignTile.
  void decode(const Byte* bytes, float* scratch, Index first, Index count, float* values) const {
    decode_signs(scratch, bytes + signs_offset() + signs_size(first), count, values);
    if (has_scales) rescale(bytes + scales_offset(), columns, first, count, values);
    add_product(1, scratch, first, count, values);
    const float unit = header_of(bytes).unit;
    for_values(count, [=](Index i) { values[i] *= unit; });
  }

  static Header header_of(const Byte* bytes) {
    Header header{};
    memcpy(&header, bytes, sizeof header);
    return header;
  }

  // Encodes both factors, and leaves the residual in the matrix.
  void extract_factors(Word seed, const Matrix& matrix, float* scratch, Byte* bytes) const {
    const Matrix tall = left(scratch);
    const Matrix wide = right(scratch);
    for_values(tall.count(), [=](Index i) { tall.values[i] = random_sign(seed, kSignFlips + i); });
    multiply(tall, matrix, wide);
    orthonormalize(wide);
    multiply_transposed(wide, matrix, tall);
    orthonormalize(tall);
    round_factor(tall, bytes + sizeof(Header));
    multiply(tall, matrix, wide);
    round_factor(wide, bytes + right_offset());
    add_product(-1, scratch, 0, matrix.count(), matrix.values);
  }

  // Encodes the factor, and replaces it by what the receiver decodes.
  static void round_factor(const Matrix& factor, Byte* bytes) {
    float* const values = factor.values;
    Quantizer{4}.encode(
        factor.count(), [=](Index i) { return values[i]; },
        [=](Index i, float decoded) { values[i] = decoded; }, bytes);
  }

  // Adds sign left^T right to `count` values of the matrix, from index `first` on.
  void add_product(float sign, float* scratch, Index first, Index count, float* values) const {
    for_runs(columns, first, count, [&](Index row, Index column, Index offset, Index length) {
      const auto factor = [&](Index r) { return sign * left(scratch).row(r)[row]; };
      for (Index r = 0; r < rank; r += 4)
        add_four_rows(right(scratch), r, factor, column, length, values + offset);
    });
  }
};

}  // namespace paceline::kernels
