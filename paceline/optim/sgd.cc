#include "paceline/optim/sgd.h"

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::optim {
namespace {

struct Factors {
  float lr, momentum, weight_decay;
};

PACELINE_VECTOR_CLONES
void plain(float* __restrict w, const float* __restrict gradient, std::size_t size, Factors f) {
  for (std::size_t i = 0; i < size; ++i) {
    const float d = gradient[i] + f.weight_decay * w[i];
    w[i] -= f.lr * d;
  }
}

PACELINE_VECTOR_CLONES
void with_momentum(float* __restrict w, float* __restrict velocity,
                   const float* __restrict gradient, std::size_t size, Factors f) {
  for (std::size_t i = 0; i < size; ++i) {
    const float d = gradient[i] + f.weight_decay * w[i];
    const float v = f.momentum * velocity[i] + d;
    velocity[i] = v;
    w[i] -= f.lr * v;
  }
}

PACELINE_VECTOR_CLONES
void with_nesterov(float* __restrict w, float* __restrict velocity,
                   const float* __restrict gradient, std::size_t size, Factors f) {
  for (std::size_t i = 0; i < size; ++i) {
    const float d = gradient[i] + f.weight_decay * w[i];
    const float v = f.momentum * velocity[i] + d;
    velocity[i] = v;
    w[i] -= f.lr * (d + f.momentum * v);
  }
}

PACELINE_VECTOR_CLONES
void with_scaled(float* __restrict w, float* __restrict velocity, const float* __restrict gradient,
                 std::size_t size, Factors f, Momentum m) {
  for (std::size_t i = 0; i < size; ++i) {
    const float d = gradient[i] + f.weight_decay * w[i];
    const float v = velocity[i];
    velocity[i] = m.kept * v + m.entered * d;
    w[i] -= f.lr * (m.carried * v + m.displaced * d);
  }
}

}  // namespace

SGD::SGD(const OptimizerConfig& config, std::size_t size)
    : size_(size),
      config_(config),
      has_velocity_(config.momentum > 0),
      velocity_(has_velocity_ ? size : 0) {}

void SGD::begin(float lr, const Backdating& backdating) {
  lr_ = lr;
  scaled_ = backdate(config_.momentum, config_.nesterov, backdating);
}

void SGD::move(std::size_t first, std::span<float> parameters, std::span<const float> gradient) {
  const std::size_t size = parameters.size();
  PACELINE_CHECK(gradient.size() == size, "a gradient for each parameter");
  PACELINE_CHECK(first <= size_ && size <= size_ - first, "the range lies in the shard");
  const Factors factors{lr_, static_cast<float>(config_.momentum),
                        static_cast<float>(config_.weight_decay)};
  float* const velocity = velocity_.data() + (velocity_.empty() ? 0 : first);
  if (velocity_.empty() || config_.momentum == 0) {
    plain(parameters.data(), gradient.data(), size, factors);
  } else if (scaled_) {
    with_scaled(parameters.data(), velocity, gradient.data(), size, factors, *scaled_);
  } else if (config_.nesterov) {
    with_nesterov(parameters.data(), velocity, gradient.data(), size, factors);
  } else {
    with_momentum(parameters.data(), velocity, gradient.data(), size, factors);
  }
}

OptimizerState SGD::state() {
  if (!has_velocity_) return {};
  return {{velocity_}, {}};  // The velocity is empty if the shard has no trained parameters.
}

}  // namespace paceline::optim
