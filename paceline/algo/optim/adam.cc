#include "paceline/algo/optim/adam.h"

#include <cmath>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::optim {

PACELINE_VECTOR_CLONES
void Adam::update(float* __restrict w, float* __restrict mean, float* __restrict mean_square,
                  const float* __restrict gradient, std::size_t size, Factors f) {
  for (std::size_t i = 0; i < size; ++i) {
    const float g = gradient[i] + f.l2 * w[i];
    const float m = f.beta1 * mean[i] + f.one_minus_beta1 * g;
    const float v = f.beta2 * mean_square[i] + f.one_minus_beta2 * (g * g);
    mean[i] = m;
    mean_square[i] = v;
    w[i] = w[i] * f.shrink - f.step_size * (m / (std::sqrt(v) * f.root_factor + f.eps));
  }
}

Adam::Adam(const OptimizerConfig& config, std::size_t size)
    : size_(size),
      beta1_(config.beta1),
      beta2_(config.beta2),
      weight_decay_(config.weight_decay),
      decoupled_(config.name == "adamw"),
      factors_{.beta1 = static_cast<float>(beta1_),
               .one_minus_beta1 = static_cast<float>(1 - beta1_),
               .beta2 = static_cast<float>(beta2_),
               .one_minus_beta2 = static_cast<float>(1 - beta2_),
               .l2 = decoupled_ ? 0.0F : static_cast<float>(weight_decay_),
               .eps = static_cast<float>(config.eps)},
      mean_(size),
      mean_square_(size),
      scalars_(2) {}

void Adam::begin(float lr, const Momentum*, float adam_gain) {
  float& steps = scalars_[0];
  float& deferred_decay = scalars_[1];
  steps += 1;
  const double t = steps;
  factors_.step_size = static_cast<float>(lr * adam_gain / (1 - std::pow(beta1_, t)));
  factors_.root_factor = static_cast<float>(1 / std::sqrt(1 - std::pow(beta2_, t)));
  factors_.shrink = 1;
  if (!decoupled_) return;
  const double decay = deferred_decay + lr * weight_decay_;
  if (decay >= kLeastDecay) factors_.shrink = static_cast<float>(1 - decay);
  deferred_decay = static_cast<float>(decay - (1 - static_cast<double>(factors_.shrink)));
}

void Adam::move(std::size_t first, std::span<float> parameters, std::span<const float> gradient) {
  const std::size_t size = parameters.size();
  PACELINE_CHECK(gradient.size() == size, "a gradient for each parameter");
  PACELINE_CHECK(first <= size_ && size <= size_ - first, "the range lies in the shard");
  update(parameters.data(), mean_.data() + first, mean_square_.data() + first, gradient.data(),
         size, factors_);
}

OptimizerState Adam::state() { return {{mean_, mean_square_}, scalars_}; }

}  // namespace paceline::optim
