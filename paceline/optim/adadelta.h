#pragma once

#include "paceline/kernels/rules.h"
#include "paceline/optim/optimizer.h"

// Implements Adadelta as torch.optim does.
//
// Source: Zeiler, "ADADELTA: An Adaptive Learning Rate Method", 2012, algorithm 1.
//   g <- gradient + weight_decay w,  v <- rho v + (1 - rho) g^2
//   d <- g sqrt(u + eps) / sqrt(v + eps),  u <- rho u + (1 - rho) d^2,  w <- w - lr d
//
// An update may have only the share s of a batch (momentum.h). Then the rule gets g times the root
// of s, which is as noisy as the gradient of a batch, and the step is scaled to s of a batch's.
// Unlike Adam's moments, the averages decay by rho in each update. The level at which u settles
// grows with 1 / (1 - rho), so rho^s would make the steps up to 1 / sqrt(s) times too large.
namespace paceline::optim {

class Adadelta final : public Optimizer {
 public:
  using Optimizer::Optimizer;

  kernels::Rule begin(float lr, const Backdating& backdating) override;
};

}  // namespace paceline::optim
