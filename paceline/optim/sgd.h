#pragma once

#include "paceline/kernels/rules.h"
#include "paceline/optim/optimizer.h"

// Implements stochastic gradient descent with momentum, as torch.optim.SGD does with dampening 0.
//
// Source: Sutskever et al., "On the importance of initialization and momentum in deep learning",
// ICML 2013, in PyTorch's form, where the velocity holds no learning rate:
//   d <- gradient + weight_decay w,  v <- momentum v + d,
//   w <- w - lr v, or with Nesterov  w <- w - lr (d + momentum v).
// PyTorch begins with v = d. This class does the same, because v starts at 0. For a late or
// partial update, the rule of momentum.h replaces the updates of v and w above.
//
// As in PyTorch, a weight with a gradient of 0 stops shrinking when the step is too small for a
// float: below lr weight_decay / (1 - momentum) = 6e-8. With a gradient, the rounding errors
// average out. adamw has no such limit.
namespace paceline::optim {

class SGD final : public Optimizer {
 public:
  using Optimizer::Optimizer;

  kernels::Rule begin(float lr, const Backdating& backdating) override;
};

}  // namespace paceline::optim
