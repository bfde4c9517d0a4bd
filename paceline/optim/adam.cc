#include "paceline/optim/adam.h"

#include <cmath>

namespace paceline::optim {

Adam::Adam(const OptimizerConfig& config, std::size_t size, processing::Processor& processor)
    : Optimizer(size, 2, processor), config_(config), scalars_(2) {}

kernels::Rule Adam::begin(float lr, const Backdating& backdating) {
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
  kernels::AdamStep step{
      .mean = vector(0).data(),
      .mean_square = vector(1).data(),
      .of_mean = mean,
      .beta2 = static_cast<float>(beta2),
      .one_minus_beta2 = static_cast<float>(1 - beta2),
      .l2 = is_decoupled ? 0.0F : static_cast<float>(config_.weight_decay),
      .shrink = 1,
      .step_size = static_cast<float>(lr / std::sqrt(backdating.rate) / filled),
      .root_factor = static_cast<float>(1 / std::sqrt(1 - std::pow(config_.beta2, t))),
      .eps = static_cast<float>(config_.eps)};
  if (!is_decoupled) return step;
  const double decay = deferred_decay + lr * config_.weight_decay;
  if (decay >= kMinDecay) step.shrink = static_cast<float>(1 - decay);
  deferred_decay = static_cast<float>(decay - (1 - static_cast<double>(step.shrink)));
  return step;
}

}  // namespace paceline::optim
