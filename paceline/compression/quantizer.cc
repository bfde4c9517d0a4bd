#include "paceline/compression/quantizer.h"

#include <array>
#include <cstring>

#include "paceline/base/vector_clones.h"
#include "paceline/compression/bits.h"
#include "paceline/compression/matrix_scales.h"

namespace paceline::compression {
namespace {

using FloatBlock = std::array<float, kBlock>;

// Byte i of an Int4 block holds the values i and i + kHalfBlock, so no loop needs a shuffle.
constexpr std::size_t kHalfBlock = kBlock / 2;
// Smaller magnitudes count as zero. A residual would otherwise decay into slow denormal numbers.
constexpr float kMinMagnitude = 1e-25F;

// The code of zero. The other codes lie symmetrically around it.
constexpr int zero_point(Compression type) { return type == Compression::Int4 ? 8 : 128; }

// The helpers are always inlined, so each vector clone compiles them for its own width.
[[gnu::always_inline]] inline bool encode_block(Compression type, const FloatBlock& values,
                                                std::byte* __restrict bytes) {
  const float largest = largest_magnitude(values);
  if (!std::isfinite(2 * largest)) return false;
  const auto zero = static_cast<float>(zero_point(type));
  const float scale = largest < kMinMagnitude ? 0 : largest / (zero - 1);
  const float inverse = scale > 0 ? 1 / scale : 0;
  const auto code = [&](std::size_t i) {
    return static_cast<int>(values[i] * inverse + (zero + 0.5F));
  };
  std::memcpy(bytes, &scale, sizeof scale);
  bytes += sizeof scale;
  if (type == Compression::Int4) {
    for (std::size_t i = 0; i < kHalfBlock; ++i)
      bytes[i] = static_cast<std::byte>(code(i) + 16 * code(i + kHalfBlock));
  } else {
    for (std::size_t i = 0; i < kBlock; ++i) bytes[i] = static_cast<std::byte>(code(i));
  }
  return true;
}

[[gnu::always_inline]] inline void decode_block(Compression type, const std::byte* __restrict bytes,
                                                FloatBlock& values) {
  float scale = 0;
  std::memcpy(&scale, bytes, sizeof scale);
  bytes += sizeof scale;
  const auto value = [&](std::byte code) {
    return scale * static_cast<float>(static_cast<int>(code) - zero_point(type));
  };
  if (type == Compression::Int4) {
    for (std::size_t i = 0; i < kHalfBlock; ++i) {
      values[i] = value(bytes[i] & std::byte{15});
      values[i + kHalfBlock] = value(bytes[i] >> 4U);
    }
  } else {
    for (std::size_t i = 0; i < kBlock; ++i) values[i] = value(bytes[i]);
  }
}

}  // namespace

PACELINE_VECTOR_CLONES
bool quantize_matrix(Compression type, TensorShape shape, std::span<const float> values,
                     std::span<const float> residual, std::span<float> next_residual,
                     std::span<std::byte> bytes) {
  const std::span<std::byte> blocks = bytes.last(quantized_size(type, values.size()));
  const std::span<std::byte> scales = bytes.first(bytes.size() - blocks.size());
  std::ranges::fill(scales, std::byte{0});
  // `next_residual` holds all that is still to be sent.
  for (std::size_t i = 0; i < values.size(); ++i) {
    const float sum = values[i] + residual[i];
    next_residual[i] = std::abs(sum) < kMinMagnitude ? 0 : sum;
  }
  equilibrate(shape, next_residual, scales);
  FloatBlock block{};
  for (std::size_t at = 0; at < values.size(); at += kBlock) {
    const std::size_t count = std::min(kBlock, values.size() - at);
    if (count < kBlock) block.fill(0);
    for (std::size_t i = 0; i < count; ++i) block[i] = next_residual[at + i];
    std::byte* const encoded = &blocks[quantized_size(type, at)];
    if (!encode_block(type, block, encoded)) return false;
    decode_block(type, encoded, block);
    for (std::size_t i = 0; i < count; ++i) next_residual[at + i] -= block[i];
  }
  rescale(shape, scales, next_residual);
  return true;
}

PACELINE_VECTOR_CLONES
bool quantize_difference(Compression type, std::span<const float> values, std::span<float> view,
                         std::span<std::byte> bytes) {
  FloatBlock difference{};
  for (std::size_t at = 0; at < values.size(); at += kBlock) {
    const std::size_t count = std::min(kBlock, values.size() - at);
    if (count < kBlock) difference.fill(0);
    for (std::size_t i = 0; i < count; ++i) difference[i] = minus(values[at + i], view[at + i]);
    std::byte* const block = &bytes[quantized_size(type, at)];
    if (!encode_block(type, difference, block)) return false;
    decode_block(type, block, difference);
    for (std::size_t i = 0; i < count; ++i) view[at + i] += difference[i];
  }
  return true;
}

PACELINE_VECTOR_CLONES
void dequantize(Compression type, std::span<const std::byte> bytes, std::span<const float> base,
                std::span<float> sums) {
  FloatBlock values{};
  for (std::size_t at = 0; at < sums.size(); at += kBlock) {
    const std::size_t count = std::min(kBlock, sums.size() - at);
    decode_block(type, &bytes[quantized_size(type, at)], values);
    if (!base.empty()) {
      for (std::size_t i = 0; i < count; ++i) values[i] += base[at + i];
    }
    for (std::size_t i = 0; i < count; ++i) sums[at + i] = values[i];
  }
}

void dequantize_matrix(Compression type, TensorShape shape, std::span<const std::byte> bytes,
                       std::span<float> values) {
  dequantize(type, bytes.last(quantized_size(type, values.size())), {}, values);
  rescale(shape, bytes, values);
}

}  // namespace paceline::compression
