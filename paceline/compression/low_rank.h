#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "paceline/base/tensor.h"

// The lossy codec `lowrank:R`. It sends a matrix as two Int4 factors of rank R, and the signs of
// the residual (signs.h). The factors come from one step of subspace iteration (Halko et al. 2011),
// as in PowerSGD (Vogels et al. 2019). PowerSGD keeps the residual for its next step. This codec
// sends it, so the result is unbiased and the sender needs no state.
//
// The same values and seed give the same bytes on all machines. The bytes are the seed, the largest
// magnitude, both factors, the scales and the signs.
namespace paceline::compression {

struct LowRankFormat {
  TensorShape shape;
  std::uint32_t rank = 0;  // With 0 there are no factors.
  // The residual has a scale for each row and column (matrix_scales.h). So a small row or column
  // does not get the noise of a large one.
  bool has_scales = false;
};

std::size_t low_rank_size(const LowRankFormat& format);  // bytes

// In each function, the spans of floats are matrices in row-major order, and `bytes` has
// low_rank_size().

// Returns false if a value is not finite, or so large that its estimate might overflow.
bool encode_low_rank(const LowRankFormat& format, std::uint32_t seed, std::span<const float> values,
                     std::span<std::byte> bytes);
// It accepts any bytes.
void decode_low_rank(const LowRankFormat& format, std::span<const std::byte> bytes,
                     std::span<float> values);

// Encodes values - view, and adds the decoded difference to `view`, as add_low_rank() does.
bool encode_low_rank_difference(const LowRankFormat& format, std::uint32_t seed,
                                std::span<const float> values, std::span<float> view,
                                std::span<std::byte> bytes);
// Writes base + the decoded values to `sums`, which may be `base`.
void add_low_rank(const LowRankFormat& format, std::span<const std::byte> bytes,
                  std::span<const float> base, std::span<float> sums);

}  // namespace paceline::compression
