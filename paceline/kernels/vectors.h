#pragma once

#include "paceline/kernels/floats.h"

// Kernels over whole vectors. Block b has the floats from b * kBlockFloats on.
namespace paceline::kernels {

inline constexpr Index kBlockFloats = Index{1} << 16U;

struct Copy {
  const float* from;
  float* to;
  Index count;
  bool streams;

  void operator()(Index block, float*) const {
    const Index first = block * kBlockFloats;
    team_copy(from + first, to + first, min(kBlockFloats, count - first), streams);
  }
};

struct Fill {
  float* values;
  Index count;
  float value;

  void operator()(Index block, float*) const {
    const Index first = block * kBlockFloats;
    for_values(min(kBlockFloats, count - first), [&](Index i) { values[first + i] = value; });
  }
};

// Carries the change from `start` to `weights` over to `pulled`, and stores the result in both.
// A buffer may be infinite, so an unchanged value is not subtracted from itself.
struct Rebase {
  float* weights;
  float* start;
  const float* pulled;
  Index count;

  void operator()(Index block, float*) const {
    const Index first = block * kBlockFloats;
    for_values(min(kBlockFloats, count - first), [&](Index offset) {
      const Index i = first + offset;
      weights[i] = start[i] = pulled[i] + minus(weights[i], start[i]);
    });
  }
};

}  // namespace paceline::kernels
