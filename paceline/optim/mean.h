#pragma once

#include <cstdint>
#include <span>

namespace paceline::optim {

// Returns the weight of a batch relative to the largest batch of its update, which has weight 1. To
// get the mean, divide the weighted sum of the gradients by weight_of(total samples). With equal
// batches, this adds the gradients and divides by their number.
inline float weight_of(std::uint64_t samples, std::uint64_t largest) {
  return static_cast<float>(static_cast<double>(samples) / static_cast<double>(largest));
}

struct Weighted {
  std::span<const float> gradient;
  float weight = 1;
};

// Computes out <- ((w0 g0 + w1 g1) + w2 g2 + ...) / divisor, elementwise in float. It adds in the
// given order, so the same gradients give the same bits in every run. It needs at least one
// gradient. Each gradient must have the size of `out` and must not overlap `out`.
void mean_into(std::span<float> out, std::span<const Weighted> gradients, float divisor);

}  // namespace paceline::optim
