#include "paceline/optim/adam.h"

#include <cmath>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::optim {

PACELINE_VECTOR_CLONES
void Adam::update(float* __restrict w, float* __restrict mean, float* __restrict mean_square,
                  const float* __restrict gradient, std::size_t size, Factors f) {
  for (std::size_t i = 0; i < size; ++i) {
    const float g = gradient[i] + f.l2 * w[i];
    const float m = f.mean.carried * mean[i] + f.mean.displaced * g;
    const float v = f.beta2 * mean_square[i] + f.one_minus_beta2 * (g * g);
    mean[i] = f.mean.kept * mean[i] + f.mean.entered * g;
    mean_square[i] = v;
    w[i] = w[i] * f.shrink - f.step_size * (m / (std::sqrt(v) * f.root_factor + f.eps));
  }
}

Adam::Adam(const OptimizerConfig& config, std::size_t size)
    : size_(size), config_(config), mean_(size), mean_square_(size), scalars_(2) {}

void Adam::begin(float lr, const Backdating& backdating) {
  float& steps = scalars_[0];
  float& deferred_decay = scalars_[1];
  steps += static_cast<float>(backdating.share);
  const double t = steps;
  const double beta1 = config_.beta1;
  const double beta2 = std::pow(config_.beta2, backdating.share);
  const Momentum usual{.carried = static_cast<float>(beta1), .kept = static_cast<float>(beta1)};
  Momentum mean = backdate(beta1, false, backdating).value_or(usual);
  mean.displaced *= static_cast<float>(1 - beta1);
  mean.entered *= static_cast<float>(1 - beta1);
  // Backdated gradients fill the mean as if the run had begun earlier.
  const double filled = 1 - std::pow(beta1, t + kBackdating * backdating.behind);
  const bool is_decoupled = config_.name == "adamw";
  factors_ = {.mean = mean,
              .beta2 = static_cast<float>(beta2),
              .one_minus_beta2 = static_cast<float>(1 - beta2),
              .l2 = is_decoupled ? 0.0F : static_cast<float>(config_.weight_decay),
              .step_size = static_cast<float>(lr / std::sqrt(backdating.rate) / filled),
              .root_factor = static_cast<float>(1 / std::sqrt(1 - std::pow(config_.beta2, t))),
              .eps = static_cast<float>(config_.eps)};
  if (!is_decoupled) return;
  const double decay = deferred_decay + lr * config_.weight_decay;
  if (decay >= kMinDecay) factors_.shrink = static_cast<float>(1 - decay);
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
