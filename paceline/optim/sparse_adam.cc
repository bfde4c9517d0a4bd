#include "paceline/optim/sparse_adam.h"

#include <cmath>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::optim {

PACELINE_VECTOR_CLONES
void SparseAdam::update(float* __restrict w, float* __restrict mean, float* __restrict mean_square,
                        const float* __restrict gradient, std::size_t size, Factors f) {
  for (std::size_t i = 0; i < size; ++i) {
    const float g = f.gradient * gradient[i];
    mean[i] += f.one_minus_beta1 * (g - mean[i]);
    mean_square[i] += f.one_minus_beta2 * (g * g - mean_square[i]);
    w[i] -= f.step_size * (mean[i] / (std::sqrt(mean_square[i]) + f.eps));
  }
}

void SparseAdam::begin(float lr, const Backdating& backdating) {
  steps_ += static_cast<float>(backdating.share);
  const double t = std::ceil(double{steps_});  // The parts of a batch have its bias correction.
  const double correction =
      std::sqrt(1 - std::pow(config_.beta2, t)) / (1 - std::pow(config_.beta1, t));
  factors_ = {.gradient = static_cast<float>(backdating.rate),
              .one_minus_beta1 = static_cast<float>(1 - config_.beta1),
              .one_minus_beta2 = static_cast<float>(1 - config_.beta2),
              .step_size = static_cast<float>(double{lr} / backdating.rate * correction),
              .eps = static_cast<float>(config_.eps)};
}

void SparseAdam::move(std::size_t first, std::span<float> parameters,
                      std::span<const float> gradient) {
  const std::size_t count = parameters.size();
  PACELINE_CHECK(gradient.size() == count, "a gradient for each parameter");
  PACELINE_CHECK(first <= size() && count <= size() - first, "the range lies in the shard");
  update(parameters.data(), mean_.data() + first, mean_square_.data() + first, gradient.data(),
         count, factors_);
}

}  // namespace paceline::optim
