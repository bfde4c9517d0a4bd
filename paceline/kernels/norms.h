#pragma once

#include "paceline/kernels/floats.h"

namespace paceline::kernels {

// A longer sum of floats would lose its small terms.
inline constexpr Index kSumLength = 1024;
static_assert(kStrip % kSumLength == 0, "a norm must not depend on the strips");

// A NaN is the largest.
inline float largest_magnitude(const float* values, Index count) {
  return float_of(team_max(count, [=](Index i) { return magnitude_bits(values[i]); }));
}

// Adds the squares to `sum`. The result is not finite if a value is not, or exceeds 5e17.
inline double add_small_squares(double sum, const float* values, Index count) {
  for (Index at = 0; at < count; at += kSumLength) {
    const float* const some = values + at;
    const auto square = [=](Index i) { return some[i] * some[i]; };
    sum += static_cast<double>(team_sum(min(kSumLength, count - at), square));
  }
  return sum;
}

// Does the same, but the result is finite if `sum` and all values are.
inline double add_squares(double sum, const float* values, Index count) {
  constexpr float kShrink = 0x1p-70F;
  for (Index at = 0; at < count; at += kSumLength) {
    const float* const some = values + at;
    const Index length = min(kSumLength, count - at);
    const double squares = add_small_squares(0, some, length);
    const auto shrunk = [=](Index i) { return (some[i] * kShrink) * (some[i] * kShrink); };
    sum +=
        squares - squares == 0 ? squares : static_cast<double>(team_sum(length, shrunk)) * 0x1p140;
  }
  return sum;
}

}  // namespace paceline::kernels
