#pragma once

#include <cstdint>
#include <span>

namespace paceline::optim {

// What a batch weighs beside the largest one of its update: 1 if it is as large. A sum of gradients
// that were weighted so is divided by weight_of(the samples of all) to be their mean: where all
// batches are equal, gradients are added up and divided by their number.
inline float weight_of(std::uint64_t samples, std::uint64_t largest) {
  return static_cast<float>(static_cast<double>(samples) / static_cast<double>(largest));
}

struct Weighted {
  std::span<const float> gradient;
  float weight = 1;
};

// out <- ((w0 g0 + w1 g1) + w2 g2 + ...) / divisor, elementwise in float. Always added in the order
// given, so that the same gradients give the same bits in every run. gradients: at least one, all
// of out's size; out overlaps none of them.
void mean_into(std::span<float> out, std::span<const Weighted> gradients, float divisor);

}  // namespace paceline::optim
