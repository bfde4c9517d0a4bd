#pragma once

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>
#include <span>

#include "paceline/base/random.h"
#include "paceline/kernels/floats.h"

// The files of this folder share these parts.
namespace paceline::compression {

using kernels::bits_of;
using kernels::float_of;
using kernels::minus;

// Integers order the magnitudes too. They need no fast-math to vectorize, and keep a NaN.
inline float largest_magnitude(std::span<const float> values) {
  std::uint32_t largest = 0;
  for (const float value : values) largest = std::max(largest, bits_of(std::abs(value)));
  return float_of(largest);
}

// Adds term(i) for all i below `count`. The order is fixed, and suits vectors of any width.
[[gnu::always_inline]] inline float sum_of(std::size_t count, auto term) {
  constexpr std::size_t kWidth = 32;
  float sums[kWidth] = {};
  std::size_t at = 0;
  for (; at + kWidth <= count; at += kWidth) {
    for (std::size_t i = 0; i < kWidth; ++i) sums[i] += term(at + i);
  }
  for (std::size_t i = 0; at + i < count; ++i) sums[i] += term(at + i);
  for (std::size_t half = kWidth / 2; half > 0; half /= 2) {
    for (std::size_t i = 0; i < half; ++i) sums[i] += sums[i + half];
  }
  return sums[0];
}

// Sets each value to 1 or -1.
inline void draw_signs(Rng& rng, std::span<float> values) {
  std::uint64_t bits = 0;
  for (std::size_t i = 0; i < values.size(); ++i) {
    bits = i % 64 == 0 ? rng.next() : bits >> 1U;
    values[i] = 1 - 2 * static_cast<float>(bits & 1U);
  }
}

}  // namespace paceline::compression
