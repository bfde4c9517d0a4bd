#pragma once

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>
#include <span>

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

}  // namespace paceline::compression
