#pragma once

#include <span>

#include "paceline/kernels/update.h"
#include "paceline/optim/mean.h"

namespace paceline::optim {

// Clipping affects only the trained parameters of one update.
struct Clipping {
  float gradient_scale = 1;
  float max_value = 0;  // Limit for the magnitude of each number of the gradient, unless it is 0.

  // Scales a gradient of that norm down to `max_norm`, unless that is 0.
  static Clipping of(double norm, float max_norm, float max_value);
};

// Runs kernels::Update. `weights` has the mean's size, and so has `snapshot` unless it is empty.
void run_update(processing::Processor& processor, const Mean& mean,
                std::span<const kernels::UpdateBlock> blocks, std::span<float> weights,
                std::span<float> snapshot = {}, const Clipping& clipping = {});

}  // namespace paceline::optim
