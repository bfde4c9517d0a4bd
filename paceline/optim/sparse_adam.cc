#include "paceline/optim/sparse_adam.h"

#include <cmath>

namespace paceline::optim {

kernels::Rule SparseAdam::begin(float lr, const Backdating& backdating) {
  // The parts of a batch have its bias correction.
  const double t = std::ceil(count_steps(backdating.share));
  const double correction =
      std::sqrt(1 - std::pow(config().beta2, t)) / (1 - std::pow(config().beta1, t));
  return kernels::SparseAdamStep{
      .mean = vector("exp_avg"),
      .mean_square = vector("exp_avg_sq"),
      .factor = static_cast<float>(backdating.rate),
      .one_minus_beta1 = static_cast<float>(1 - config().beta1),
      .one_minus_beta2 = static_cast<float>(1 - config().beta2),
      .step_size = static_cast<float>(double{lr} / backdating.rate * correction),
      .eps = static_cast<float>(config().eps)};
}

}  // namespace paceline::optim
