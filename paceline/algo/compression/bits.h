#pragma once

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>
#include <span>

// The files of this folder share these parts.
namespace paceline::compression {

inline std::uint32_t bits_of(float value) { return std::bit_cast<std::uint32_t>(value); }
inline float float_of(std::uint32_t bits) { return std::bit_cast<float>(bits); }

// A mask may be infinite, so equal values always give 0.
inline float minus(float value, float base) {
  const std::uint32_t kept = bits_of(value) == bits_of(base) ? 0 : ~0U;
  return float_of(bits_of(value - base) & kept);
}

// Integers order the magnitudes too. They need no fast-math to vectorize, and keep a NaN.
inline float largest_magnitude(std::span<const float> values) {
  std::uint32_t largest = 0;
  for (const float value : values) largest = std::max(largest, bits_of(std::abs(value)));
  return float_of(largest);
}

}  // namespace paceline::compression
