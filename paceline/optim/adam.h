#pragma once

#include "paceline/kernels/rules.h"
#include "paceline/optim/optimizer.h"

// Implements Adam, AdamW and RAdam as torch.optim does.
//
// Source: Kingma and Ba, "Adam: A Method for Stochastic Optimization", ICLR 2015, algorithm 1;
// Loshchilov and Hutter, "Decoupled Weight Decay Regularization", ICLR 2019, algorithm 2.
//   adam:  g <- gradient + weight_decay w
//   adamw: g <- gradient,  w <- (1 - lr weight_decay) w
//   m <- beta1 m + (1 - beta1) g,  v <- beta2 v + (1 - beta2) g^2
//   w <- w - lr / (1 - beta1^t) * m / (sqrt(v) / sqrt(1 - beta2^t) + eps),  t = 1, 2, ...
// With amsgrad, the denominator has the largest v so far (Reddi, Kale and Kumar, "On the
// Convergence of Adam and Beyond", ICLR 2018).
// The factors that depend only on t are computed in double, once per step.
//
// An update may have only the share s of a batch, and come late (momentum.h). Then:
//   - it counts as s steps, so t grows by s, and the moments decay by beta^s;
//   - m is backdated, as the velocity of SGD is;
//   - the step falls only with the root of s, because a part's gradient is noisier and makes v
//     larger (Malladi et al., "On the SDEs and Scaling Rules for Adaptive Gradient Algorithms",
//     2022). The weight decay falls with s.
//
// Deviation: a learning rate of 1e-5 and a decay of 0.01 shrink a weight by 1e-7 of itself per
// step. Floats are too coarse for that. So adamw accumulates the decay of several steps and applies
// it when it reaches kMinDecay. A weight with a gradient of 0 then shrinks by the right amount
// within 0.4%, however small the steps are. adam does not need this, because its decay is part of
// the gradient, which is scaled up.
namespace paceline::optim {

// The config's name selects adam or adamw. The scalars are t and the pending decay.
class Adam : public Optimizer {
 public:
  using Optimizer::Optimizer;

  // 128 times the relative value of a weight's last bit.
  static constexpr double kMinDecay = 0x1p-16;

  kernels::Rule begin(float lr, const Backdating& backdating) override;

 protected:
  kernels::AdamStep begin_adam(float lr, const Backdating& backdating);

 private:
  float take_decay(float lr);  // Returns the factor on the weights.
};

// Source: Liu et al., "On the Variance of the Adaptive Learning Rate and Beyond", ICLR 2020,
// algorithm 2. The first steps have no denominator. The later ones are Adam's, times a factor that
// rises to 1, and add eps before the bias correction.
class RAdam final : public Adam {
 public:
  using Adam::Adam;

  kernels::Rule begin(float lr, const Backdating& backdating) override;
};

}  // namespace paceline::optim
