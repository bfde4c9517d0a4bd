#include "paceline/optim/adam.h"

#include <cmath>

namespace paceline::optim {

kernels::Rule Adam::begin(float lr, const Backdating& backdating) {
  const kernels::AdamStep step = begin_adam(lr, backdating);
  if (config().amsgrad) return kernels::AmsgradStep{step, vector("max_exp_avg_sq")};
  return step;
}

kernels::AdamStep Adam::begin_adam(float lr, const Backdating& backdating) {
  const double t = count_steps(backdating.share);
  const double beta1 = config().beta1;
  const double beta2 = std::pow(config().beta2, backdating.share);
  Momentum mean = momentum_of(beta1, backdating);
  mean.displaced *= static_cast<float>(1 - beta1);
  mean.entered *= static_cast<float>(1 - beta1);
  // Backdated gradients fill the mean as if the run had begun earlier.
  const double filled = 1 - std::pow(beta1, t + kBackdating * backdating.behind);
  const bool is_decoupled = config().name == "adamw" || config().decoupled_weight_decay;
  return {.mean = vector("exp_avg"),
          .mean_square = vector("exp_avg_sq"),
          .of_mean = mean,
          .beta2 = static_cast<float>(beta2),
          .one_minus_beta2 = static_cast<float>(1 - beta2),
          .l2 = is_decoupled ? 0.0F : static_cast<float>(config().weight_decay),
          .shrink = is_decoupled ? take_decay(lr) : 1.0F,
          .step_size = static_cast<float>(lr / std::sqrt(backdating.rate) / filled),
          .root_factor = static_cast<float>(1 / std::sqrt(1 - std::pow(config().beta2, t))),
          .eps = static_cast<float>(config().eps)};
}

float Adam::take_decay(float lr) {
  float& deferred = scalar(1);
  const double decay = deferred + lr * config().weight_decay;
  const float shrink = decay >= kMinDecay ? static_cast<float>(1 - decay) : 1.0F;
  deferred = static_cast<float>(decay - (1 - static_cast<double>(shrink)));
  return shrink;
}

kernels::Rule RAdam::begin(float lr, const Backdating& backdating) {
  kernels::AdamStep step = begin_adam(lr, backdating);
  const double t = scalar(0);
  const double power = std::pow(config().beta2, t);
  const double limit = 2 / (1 - config().beta2) - 1;
  const double rho = limit - 2 * t * power / (1 - power);
  if (rho > 5) {
    const double rectified = (rho - 4) * (rho - 2) * limit / ((limit - 4) * (limit - 2) * rho);
    step.step_size *= static_cast<float>(std::sqrt(rectified * (1 - power)));
    step.root_factor = 1;
  } else {  // The denominator is 1, so a part moves the weights by its share, as under SGD.
    step.step_size *= static_cast<float>(std::sqrt(backdating.rate));
    step.root_factor = 0;
    step.eps = 1;
  }
  return step;
}

}  // namespace paceline::optim
