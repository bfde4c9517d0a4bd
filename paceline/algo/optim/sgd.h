#pragma once

#include <cstddef>
#include <optional>
#include <span>
#include <vector>

#include "paceline/algo/optim/optimizer.h"

// Implements stochastic gradient descent with momentum, as torch.optim.SGD does with dampening 0.
//
// Source: Sutskever et al., "On the importance of initialization and momentum in deep learning",
// ICML 2013, in PyTorch's form, where the velocity holds no learning rate:
//   d <- gradient + weight_decay w,  v <- momentum v + d,
//   w <- w - lr v, or with Nesterov  w <- w - lr (d + momentum v).
// PyTorch begins with v = d. This class does the same, because v starts at 0. If a step gets a
// Momentum (momentum.h), that rule replaces the updates of v and w above.
//
// As in PyTorch, a weight that gets no gradient stops shrinking when the step is too small for a
// float: below lr weight_decay / (1 - momentum) = 6e-8. With a gradient, the rounding errors
// average out. adamw has no such limit.
namespace paceline::optim {

class SGD final : public Optimizer {
 public:
  // `config` must have passed check().
  SGD(const OptimizerConfig& config, std::size_t size);

  void begin(float lr, const Momentum* momentum = nullptr, float adam_gain = 1) override;
  void move(std::size_t first, std::span<float> parameters,
            std::span<const float> gradient) override;
  std::size_t size() const override { return size_; }
  // Returns the velocity, or nothing if the momentum is 0.
  OptimizerState state() override;

 private:
  std::size_t size_;
  float momentum_;
  float weight_decay_;
  bool nesterov_;
  std::vector<float> velocity_;  // [size]; empty without momentum
  float lr_ = 0;                 // of the current update
  std::optional<Momentum> scaled_;
};

}  // namespace paceline::optim
