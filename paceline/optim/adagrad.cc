#include "paceline/optim/adagrad.h"

#include <algorithm>

namespace paceline::optim {

Adagrad::Adagrad(const OptimizerConfig& config, std::size_t size, processing::Processor& processor)
    : Optimizer(size, 1, processor), config_(config) {
  processing::fill(processor, vector(0), static_cast<float>(config.initial_accumulator_value));
}

kernels::Rule Adagrad::begin(float lr, const Backdating& backdating) {
  steps_ += static_cast<float>(backdating.share);
  const double decay = 1 + std::max(double{steps_} - 1, 0.0) * config_.lr_decay;
  return kernels::AdagradStep{.sum = vector(0).data(),
                              .weight_decay = static_cast<float>(config_.weight_decay),
                              .factor = static_cast<float>(backdating.rate),
                              .step_size = static_cast<float>(double{lr} / backdating.rate / decay),
                              .eps = static_cast<float>(config_.eps)};
}

}  // namespace paceline::optim
