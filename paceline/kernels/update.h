#pragma once

#include "paceline/kernels/mean.h"
#include "paceline/kernels/rules.h"

namespace paceline::kernels {

// One block of an update. It lies within one tensor.
struct UpdateBlock {
  Range range;  // Place in the mean, the weights and the snapshot.
  const Rule* rule;
  Index first_state;  // Place in the rule's state.
};

// A whole update in one pass over memory: it decodes and averages the pushes, clips the mean, moves
// the weights, and copies them into the payload that the server sends. It needs the mean's scratch
// memory.
struct Update {
  Mean mean;
  const UpdateBlock* blocks;
  float* weights;
  float* snapshot;  // May be null.
  bool streams;
  float gradient_scale;
  float max_value;  // Limit for the magnitude of each number of the gradient, unless it is 0.

  void operator()(Index block, float* scratch) const {
    const UpdateBlock own = blocks[block];
    if (own.rule->moves()) mean.begin(block, scratch);
    for (Index at = 0; at < own.range.count; at += kStrip) {
      const Index first = own.range.first + at;
      const Index count = min(kStrip, own.range.count - at);
      if (own.rule->moves()) {
        const float* gradient = mean.read(block, first, count, scratch);
        if (own.rule->trains()) gradient = clip(gradient, count, scratch);
        own.rule->apply(weights + first, gradient, own.first_state + at, count);
      }
      if (snapshot != nullptr) team_copy(weights + first, snapshot + first, count, streams);
    }
  }

  const float* clip(const float* gradient, Index count, float* clipped) const {
    if (gradient_scale == 1 && !(max_value > 0)) return gradient;
    const float scale = gradient_scale;
    const float limit = max_value > 0 ? max_value : float_of(kInfinityBits);
    for_values(count, [=](Index i) { clipped[i] = min(max(gradient[i] * scale, -limit), limit); });
    return clipped;
  }
};

}  // namespace paceline::kernels
