#include "paceline/optim/adagrad.h"

#include <algorithm>

namespace paceline::optim {

Adagrad::Adagrad(const OptimizerConfig& config, std::size_t size, processing::Processor& processor)
    : Optimizer(config, size, processor) {
  processing::fill(processor, {vector("sum"), size},
                   static_cast<float>(config.initial_accumulator_value));
}

kernels::Rule Adagrad::begin(float lr, const Backdating& backdating) {
  const double decay = 1 + std::max(count_steps(backdating.share) - 1, 0.0) * config().lr_decay;
  return kernels::AdagradStep{.sum = vector("sum"),
                              .weight_decay = static_cast<float>(config().weight_decay),
                              .factor = static_cast<float>(backdating.rate),
                              .step_size = static_cast<float>(double{lr} / backdating.rate / decay),
                              .eps = static_cast<float>(config().eps)};
}

}  // namespace paceline::optim
