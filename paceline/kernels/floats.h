#pragma once

#include "paceline/kernels/team.h"

// Functions of single numbers. They work on the bits, so they vectorize without fast-math.
namespace paceline::kernels {

inline constexpr Word kSignBit = 0x80000000U;
inline constexpr Word kInfinityBits = 0x7f800000U;

template <typename Number>
constexpr Number min(Number a, Number b) {
  return b < a ? b : a;
}

template <typename Number>
constexpr Number max(Number a, Number b) {
  return a < b ? b : a;
}

constexpr Index count_groups(Index count, Index size) { return (count + size - 1) / size; }

inline Word bits_of(float value) { return bit_cast<Word>(value); }
inline float float_of(Word bits) { return bit_cast<float>(bits); }

// These integers order the magnitudes, and a NaN is the largest.
inline Word magnitude_bits(float value) { return bits_of(value) & ~kSignBit; }
inline float magnitude(float value) { return float_of(magnitude_bits(value)); }
inline bool is_finite(float value) { return magnitude_bits(value) < kInfinityBits; }

// A mask may be infinite, so equal values always give 0.
inline float minus(float value, float base) {
  const Word kept = bits_of(value) == bits_of(base) ? 0 : ~0U;
  return float_of(bits_of(value - base) & kept);
}

// Rounds to the nearest value, and ties to even. The carry must not turn a NaN into 0.
inline Half to_bfloat16(float value) {
  const Word bits = bits_of(value);
  const Word rounded = (bits + 0x7fffU + ((bits >> 16U) & 1U)) >> 16U;
  return static_cast<Half>(magnitude_bits(value) > kInfinityBits ? 0x7fc0U : rounded);
}

inline float from_bfloat16(Word half) { return float_of(half << 16U); }

// These two follow Fabian Giesen's conversions. Not all of our compilers have _Float16.
inline Half to_float16(float value) {
  const Word size = magnitude_bits(value);
  const Word tiny = bits_of(float_of(size) + 0.5F) - bits_of(0.5F);
  const Word normal = (size + 0xc8000fffU + ((size >> 13U) & 1U)) >> 13U;
  const Word large = size > kInfinityBits ? 0x7e00U : min(normal, 0x7c00U);
  const Word is_tiny = size < 0x38800000U ? ~0U : 0;
  const Word sign = (bits_of(value) >> 16U) & 0x8000U;
  return static_cast<Half>(sign | (tiny & is_tiny) | (large & ~is_tiny));
}

inline float from_float16(Word half) {
  const Word size = half & 0x7fffU;
  const Word tiny = bits_of(float_of(bits_of(0.5F) + size) - 0.5F);
  const Word large = (size << 13U) + (size < 0x7c00U ? 0x38000000U : 0x70000000U);
  const Word is_tiny = size < 0x400U ? ~0U : 0;
  return float_of(((half & 0x8000U) << 16U) | (tiny & is_tiny) | (large & ~is_tiny));
}

// Returns number `index` of a random sequence. It is the finalizer of MurmurHash3, so no number
// depends on an earlier one.
inline Word random_word(Word seed, Index index) {
  Word mixed = seed + static_cast<Word>(index) * 0x9e3779b9U;
  mixed = (mixed ^ (mixed >> 16U)) * 0x85ebca6bU;
  mixed = (mixed ^ (mixed >> 13U)) * 0xc2b2ae35U;
  return mixed ^ (mixed >> 16U);
}

// Returns 1 or -1.
inline float random_sign(Word seed, Index index) {
  return float_of(bits_of(1.0F) | (random_word(seed, index) & kSignBit));
}

}  // namespace paceline::kernels
