#pragma once

#include <cstddef>
#include <span>

#include "paceline/compression/compressor.h"
#include "paceline/compression/matrix_scales.h"

// Blockwise quantization to Int8 or Int4. A block of kBlock values has one float32 scale, and each
// value is rounded to the nearest multiple of that scale. Zero stays zero. A short last block is
// padded. All machines compute the same bits.
//
// In each function, `bytes` has quantized_size(), and all spans of floats have the same size.
namespace paceline::compression {

// The choice of a run for a slow link. docs/explanation/quantization.md has the measurements.
inline constexpr Compression kDefaultQuantization = Compression::Int4;

constexpr std::size_t quantized_size(Compression type, std::size_t count) {
  const std::size_t block_bytes = sizeof(float) + (type == Compression::Int4 ? kBlock / 2 : kBlock);
  return (count + kBlock - 1) / kBlock * block_bytes;
}

// The bytes of a matrix are its column scales, its row scales (matrix_scales.h) and its blocks.
constexpr std::size_t quantized_size(Compression type, TensorShape shape) {
  return scales_size(shape) + quantized_size(type, shape.rows * shape.columns);
}

// The next two functions return false if a value to encode is not finite. Their outputs are then
// incomplete.

// Encodes values + residual, and writes the rounding error to `next_residual`, which may be
// `residual`. A small row or column keeps its precision beside a large one.
bool quantize_matrix(Compression type, TensorShape shape, std::span<const float> values,
                     std::span<const float> residual, std::span<float> next_residual,
                     std::span<std::byte> bytes);
// Encodes values - view, and adds the decoded difference to `view`, as dequantize() does.
bool quantize_difference(Compression type, std::span<const float> values, std::span<float> view,
                         std::span<std::byte> bytes);

// Writes base + the decoded values to `sums`, which may be `base`. An empty base counts as zeros.
// It accepts any bytes.
void dequantize(Compression type, std::span<const std::byte> bytes, std::span<const float> base,
                std::span<float> sums);
// Decodes the bytes of quantize_matrix(). It accepts any bytes.
void dequantize_matrix(Compression type, TensorShape shape, std::span<const std::byte> bytes,
                       std::span<float> values);

}  // namespace paceline::compression
