#include "paceline/optim/sgd.h"

namespace paceline::optim {

SGD::SGD(const OptimizerConfig& config, std::size_t size, processing::Processor& processor)
    : Optimizer(size, config.momentum > 0 ? 1 : 0, processor), config_(config) {}

kernels::Rule SGD::begin(float lr, const Backdating& backdating) {
  const auto momentum = static_cast<float>(config_.momentum);
  const auto weight_decay = static_cast<float>(config_.weight_decay);
  if (vector_count() == 0 || config_.momentum == 0) return kernels::SgdStep{lr, weight_decay};
  const std::optional<Momentum> scaled = backdate(config_.momentum, config_.nesterov, backdating);
  if (!scaled && config_.nesterov)
    return kernels::NesterovStep{vector(0).data(), lr, weight_decay, momentum};
  const Momentum usual{.carried = momentum, .kept = momentum};
  return kernels::MomentumStep{vector(0).data(), lr, weight_decay, scaled.value_or(usual)};
}

}  // namespace paceline::optim
