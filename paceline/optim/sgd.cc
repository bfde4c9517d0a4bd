#include "paceline/optim/sgd.h"

namespace paceline::optim {

kernels::Rule SGD::begin(float lr, const Backdating& backdating) {
  const double momentum = config().momentum;
  const auto weight_decay = static_cast<float>(config().weight_decay);
  if (momentum == 0) return kernels::SgdStep{lr, weight_decay};
  float* const velocity = vector("momentum_buffer");
  if (!config().nesterov)
    return kernels::MomentumStep{velocity, lr, weight_decay, momentum_of(momentum, backdating)};
  if (const std::optional<Momentum> scaled = backdate(momentum, true, backdating))
    return kernels::MomentumStep{velocity, lr, weight_decay, *scaled};
  return kernels::NesterovStep{velocity, lr, weight_decay, static_cast<float>(momentum)};
}

}  // namespace paceline::optim
