#include "paceline/optim/adadelta.h"

#include <cmath>

namespace paceline::optim {

kernels::Rule Adadelta::begin(float lr, const Backdating& backdating) {
  count_steps(backdating.share);
  const double factor = std::sqrt(backdating.rate);
  return kernels::AdadeltaStep{.mean_square = vector("square_avg"),
                               .mean_square_delta = vector("acc_delta"),
                               .weight_decay = static_cast<float>(config().weight_decay),
                               .factor = static_cast<float>(factor),
                               .rho = static_cast<float>(config().rho),
                               .one_minus_rho = static_cast<float>(1 - config().rho),
                               .step_size = static_cast<float>(lr / factor),
                               .eps = static_cast<float>(config().eps)};
}

}  // namespace paceline::optim
