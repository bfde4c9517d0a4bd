#include "paceline/optim/sgd.h"

namespace paceline::optim {

SGD::SGD(const OptimizerConfig& config, std::size_t size, processing::Processor& processor)
    : Optimizer(size, processor),
      config_(config),
      has_velocity_(config.momentum > 0),
      velocity_(processor.allocate(has_velocity_ ? size : 0)) {}

kernels::Rule SGD::begin(float lr, const Backdating& backdating) {
  const auto momentum = static_cast<float>(config_.momentum);
  const auto weight_decay = static_cast<float>(config_.weight_decay);
  if (!has_velocity_ || config_.momentum == 0) return kernels::SgdStep{lr, weight_decay};
  const std::optional<Momentum> scaled = backdate(config_.momentum, config_.nesterov, backdating);
  if (!scaled && config_.nesterov)
    return kernels::NesterovStep{velocity_.data(), lr, weight_decay, momentum};
  const Momentum usual{.carried = momentum, .kept = momentum};
  return kernels::MomentumStep{velocity_.data(), lr, weight_decay, scaled.value_or(usual)};
}

OptimizerState SGD::state() {
  if (!has_velocity_) return {};
  return {{velocity_.span()}, {}};  // The velocity is empty if the shard has no trained parameters.
}

}  // namespace paceline::optim
