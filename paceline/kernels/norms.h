#pragma once

#include "paceline/kernels/floats.h"

namespace paceline::kernels {

// A NaN is the largest.
inline float largest_magnitude(const float* values, Index count) {
  return float_of(team_max(count, [=](Index i) { return magnitude_bits(values[i]); }));
}

// Returns the squared norm. It is finite if all values are. The sum has double precision, so the
// cuts between blocks and shards hardly change it.
inline double squares_of(const float* values, Index count) {
  return team_sum(count, [=](Index i) {
    const auto value = static_cast<double>(values[i]);
    return value * value;
  });
}

}  // namespace paceline::kernels
