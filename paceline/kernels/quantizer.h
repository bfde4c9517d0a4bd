#pragma once

#include "paceline/kernels/floats.h"

// Blockwise quantization to 8 or 4 bits. A block of kQuantizedBlock values has one float32 scale,
// and each value is rounded to the nearest multiple of that scale. Zero stays zero. A short last
// block is padded.
namespace paceline::kernels {

inline constexpr Index kQuantizedBlock = 128;  // values
// Smaller magnitudes count as zero. A residual would otherwise decay into slow denormal numbers.
inline constexpr float kMinMagnitude = 1e-25F;

struct Quantizer {
  // Byte i of a 4-bit block holds the values i and i + kHalf, so no loop needs a shuffle.
  static constexpr Index kHalf = kQuantizedBlock / 2;
  using Block = float[kQuantizedBlock];

  Index bits;

  constexpr Index size(Index count) const {  // bytes
    return count_groups(count, kQuantizedBlock) * (sizeof(float) + kQuantizedBlock * bits / 8);
  }

  // Encodes value(i) for all i below `count`, and calls take(i, its decoded value). Returns false
  // if a value is not finite, or nearly so.
  template <typename Value, typename Take>
  bool encode(Index count, const Value& value, const Take& take, Byte* bytes) const {
    const Index blocks = count_groups(count, kQuantizedBlock);
    const Word largest = team_max(blocks, [&](Index index) {
      const Index at = index * kQuantizedBlock;
      const Index length = min(kQuantizedBlock, count - at);
      Block block;
      PACELINE_ROLLED
      for (Index i = 0; i < length; ++i) block[i] = value(at + i);
      PACELINE_ROLLED
      for (Index i = length; i < kQuantizedBlock; ++i) block[i] = 0;
      const Word own =
          thread_max(kQuantizedBlock, [&](Index i) { return magnitude_bits(block[i]); });
      if (!is_finite(2 * float_of(own))) return own;
      encode_block(block, float_of(own), bytes + size(at));
      decode_block(bytes + size(at), block);
      PACELINE_ROLLED
      for (Index i = 0; i < length; ++i) take(at + i, block[i]);
      return own;
    });
    return is_finite(2 * float_of(largest));
  }

  // It accepts any bytes.
  void decode(const Byte* bytes, Index count, float* values) const {
    for_tasks(count_groups(count, kQuantizedBlock), [&](Index index) {
      const Index at = index * kQuantizedBlock;
      if (at + kQuantizedBlock <= count) return decode_block(bytes + size(at), values + at);
      Block block;
      decode_block(bytes + size(at), block);
      PACELINE_ROLLED
      for (Index i = 0; at + i < count; ++i) values[at + i] = block[i];
    });
  }

  // The code of zero. The other codes lie symmetrically around it.
  int zero_point() const { return 1 << (bits - 1); }

  void encode_block(const float* __restrict values, float largest, Byte* __restrict bytes) const {
    const auto zero = static_cast<float>(zero_point());
    const float scale = largest < kMinMagnitude ? 0 : largest / (zero - 1);
    const float inverse = scale > 0 ? 1 / scale : 0;
    const auto code = [&](Index i) {
      return static_cast<int>(values[i] * inverse + (zero + 0.5F));  // NOLINT: it is positive.
    };
    memcpy(bytes, &scale, sizeof scale);
    bytes += sizeof scale;
    if (bits == 4) {
      PACELINE_ROLLED
      for (Index i = 0; i < kHalf; ++i)
        bytes[i] = static_cast<Byte>(code(i) + 16 * code(i + kHalf));
    } else {
      PACELINE_ROLLED
      for (Index i = 0; i < kQuantizedBlock; ++i) bytes[i] = static_cast<Byte>(code(i));
    }
  }

  void decode_block(const Byte* __restrict bytes, float* __restrict values) const {
    float scale = 0;
    memcpy(&scale, bytes, sizeof scale);
    bytes += sizeof scale;
    const int zero = zero_point();
    const auto value = [&](int code) { return scale * static_cast<float>(code - zero); };
    if (bits == 4) {
      PACELINE_ROLLED
      for (Index i = 0; i < kHalf; ++i) {
        values[i] = value(bytes[i] & 15);
        values[i + kHalf] = value(bytes[i] >> 4);
      }
    } else {
      PACELINE_ROLLED
      for (Index i = 0; i < kQuantizedBlock; ++i) values[i] = value(bytes[i]);
    }
  }
};

}  // namespace paceline::kernels
