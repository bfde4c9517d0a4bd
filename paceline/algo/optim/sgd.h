#pragma once

#include <cstddef>
#include <optional>
#include <span>
#include <vector>

#include "paceline/algo/optim/optimizer.h"

// Stochastic gradient descent with momentum, as torch.optim.SGD with dampening 0.
//
// Source: Sutskever et al., "On the importance of initialization and momentum in deep learning",
// ICML 2013, in PyTorch's form, where the velocity holds no learning rate:
//   d <- gradient + weight_decay w,  v <- momentum v + d,
//   w <- w - lr v, or with Nesterov  w <- w - lr (d + momentum v).
// PyTorch begins with v = d; so does this, v being 0 at first. A Momentum (momentum.h) given with a
// step stands for the last two lines.
//
// As in PyTorch, a weight that gets no gradient at all stops shrinking where a float cannot hold
// the step: below lr weight_decay / (1 - momentum) = 6e-8. (With a gradient, rounding evens out.)
// adamw has no such limit.
namespace paceline::optim {

class SGD final : public Optimizer {
 public:
  // config: checked.
  SGD(const OptimizerConfig& config, std::size_t size);

  void begin(float lr, const Momentum* momentum = nullptr) override;
  void move(std::size_t first, std::span<float> parameters,
            std::span<const float> gradient) override;
  std::size_t size() const override { return size_; }
  // The velocity; nothing without momentum.
  OptimizerState state() override;

 private:
  std::size_t size_;
  float momentum_;
  float weight_decay_;
  bool nesterov_;
  std::vector<float> velocity_;  // [size]; empty without momentum
  float lr_ = 0;                 // of the update under way
  std::optional<Momentum> scaled_;
};

}  // namespace paceline::optim
