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

  Index bits;

  constexpr Index size(Index count) const {  // bytes
    return count_groups(count, kQuantizedBlock) * (sizeof(float) + kQuantizedBlock * bits / 8);
  }

  // Encodes value(i) for all i below `count`, and calls take(i, its decoded value). Returns false
  // if a value is not finite, or nearly so.
  template <typename Value, typename Take>
  bool encode(Index count, const Value& value, const Take& take, Byte* bytes) const {
    Word largest = 0;
    for_warps(count_groups(count, kQuantizedBlock), [&](Index index) {
      PACELINE_SHARED float blocks[kTeamWarps][kQuantizedBlock];
      float* const block = blocks[Warp::number()];
      const Index at = index * kQuantizedBlock;
      const Index length = min(kQuantizedBlock, count - at);
      if (length < kQuantizedBlock)
        Warp::for_values(kQuantizedBlock, [=](Index i) { block[i] = 0; });
      Warp::for_values(length, [&](Index i) { block[i] = value(at + i); });
      const Word own =
          Warp::max(kQuantizedBlock, [=](Index i) { return magnitude_bits(block[i]); });
      largest = max(largest, own);
      if (!is_finite(2 * float_of(own))) return;
      const float scale = scale_for(float_of(own));
      Byte* const codes = bytes + size(at) + sizeof scale;
      Warp::for_values(1, [&](Index) { copy_word(bytes + size(at), &scale); });
      encode_block(block, scale, codes);
      decode_block(codes, scale, block);
      Warp::for_values(length, [&](Index i) { take(at + i, block[i]); });
    });
    return is_finite(2 * float_of(team_max(largest)));
  }

  // It accepts any bytes.
  void decode(const Byte* bytes, Index count, float* values) const {
    for_warps(count_groups(count, kQuantizedBlock), [&](Index index) {
      const Index at = index * kQuantizedBlock;
      float scale = 0;
      copy_word(&scale, bytes + size(at));
      const Byte* const codes = bytes + size(at) + sizeof scale;
      if (at + kQuantizedBlock <= count) return decode_block(codes, scale, values + at);
      PACELINE_SHARED float block[kQuantizedBlock];  // Only the last one is short.
      decode_block(codes, scale, block);
      Warp::for_values(count - at, [&](Index i) { values[at + i] = block[i]; });
    });
  }

  // The code of zero. The other codes lie symmetrically around it.
  int zero_point() const { return 1 << (bits - 1); }

  float scale_for(float largest) const {
    return largest < kMinMagnitude ? 0 : largest / (static_cast<float>(zero_point()) - 1);
  }

  // A warp runs these two. The values i and i + kHalf belong to the same thread.
  void encode_block(const float* values, float scale, Byte* codes) const {
    const auto zero = static_cast<float>(zero_point());
    const float inverse = scale > 0 ? 1 / scale : 0;
    const auto code = [=](Index i) {
      return static_cast<int>(values[i] * inverse + (zero + 0.5F));  // NOLINT: it is positive.
    };
    if (bits == 4) {
      Warp::for_values(
          kHalf, [=](Index i) { codes[i] = static_cast<Byte>(code(i) + 16 * code(i + kHalf)); });
    } else {
      Warp::for_values(kQuantizedBlock, [=](Index i) { codes[i] = static_cast<Byte>(code(i)); });
    }
  }

  void decode_block(const Byte* codes, float scale, float* values) const {
    const int zero = zero_point();
    const auto value = [=](int code) { return scale * static_cast<float>(code - zero); };
    if (bits == 4) {
      Warp::for_values(kHalf, [=](Index i) {
        const int both = codes[i];
        values[i] = value(both & 15);
        values[i + kHalf] = value(both >> 4);
      });
    } else {
      Warp::for_values(kQuantizedBlock, [=](Index i) { values[i] = value(codes[i]); });
    }
  }
};

}  // namespace paceline::kernels
