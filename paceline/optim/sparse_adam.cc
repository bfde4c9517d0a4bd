#include "paceline/optim/sparse_adam.h"

#include <cmath>

namespace paceline::optim {

kernels::Rule SparseAdam::begin(float lr, const Backdating& backdating) {
  steps_ += static_cast<float>(backdating.share);
  const double t = std::ceil(double{steps_});  // The parts of a batch have its bias correction.
  const double correction =
      std::sqrt(1 - std::pow(config_.beta2, t)) / (1 - std::pow(config_.beta1, t));
  return kernels::SparseAdamStep{
      .mean = vector(0).data(),
      .mean_square = vector(1).data(),
      .factor = static_cast<float>(backdating.rate),
      .one_minus_beta1 = static_cast<float>(1 - config_.beta1),
      .one_minus_beta2 = static_cast<float>(1 - config_.beta2),
      .step_size = static_cast<float>(double{lr} / backdating.rate * correction),
      .eps = static_cast<float>(config_.eps)};
}

}  // namespace paceline::optim
