#include "paceline/optim/rmsprop.h"

#include <cmath>

namespace paceline::optim {

kernels::Rule RMSprop::begin(float lr, const Backdating& backdating) {
  count_steps(backdating.share);
  return kernels::RmspropStep{
      .mean_square = vector("square_avg"),
      .mean = config().centered ? vector("grad_avg") : nullptr,
      .velocity = config().momentum > 0 ? vector("momentum_buffer") : nullptr,
      .momentum = momentum_of(config().momentum, backdating),
      .weight_decay = static_cast<float>(config().weight_decay),
      .alpha = static_cast<float>(config().alpha),
      .one_minus_alpha = static_cast<float>(1 - config().alpha),
      .step_size = static_cast<float>(lr / std::sqrt(backdating.rate)),
      .eps = static_cast<float>(config().eps)};
}

}  // namespace paceline::optim
