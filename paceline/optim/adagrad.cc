#include "paceline/optim/adagrad.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::optim {

PACELINE_VECTOR_CLONES
void Adagrad::update(float* __restrict w, float* __restrict sum, const float* __restrict gradient,
                     std::size_t size, Factors f) {
  for (std::size_t i = 0; i < size; ++i) {
    const float g = f.gradient * (gradient[i] + f.weight_decay * w[i]);
    sum[i] += g * g;
    w[i] -= f.step_size * (g / (std::sqrt(sum[i]) + f.eps));
  }
}

Adagrad::Adagrad(const OptimizerConfig& config, std::size_t size)
    : config_(config), sum_(size, static_cast<float>(config.initial_accumulator_value)) {}

void Adagrad::begin(float lr, const Backdating& backdating) {
  steps_ += static_cast<float>(backdating.share);
  const double decay = 1 + std::max(double{steps_} - 1, 0.0) * config_.lr_decay;
  factors_ = {.weight_decay = static_cast<float>(config_.weight_decay),
              .gradient = static_cast<float>(backdating.rate),
              .step_size = static_cast<float>(double{lr} / backdating.rate / decay),
              .eps = static_cast<float>(config_.eps)};
}

void Adagrad::move(std::size_t first, std::span<float> parameters,
                   std::span<const float> gradient) {
  const std::size_t count = parameters.size();
  PACELINE_CHECK(gradient.size() == count, "a gradient for each parameter");
  PACELINE_CHECK(first <= size() && count <= size() - first, "the range lies in the shard");
  update(parameters.data(), sum_.data() + first, gradient.data(), count, factors_);
}

}  // namespace paceline::optim
