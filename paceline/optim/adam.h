#pragma once

#include <cstddef>
#include <vector>

#include "paceline/kernels/rules.h"
#include "paceline/optim/optimizer.h"

// Implements Adam and AdamW as torch.optim does, without amsgrad.
//
// Source: Kingma and Ba, "Adam: A Method for Stochastic Optimization", ICLR 2015, algorithm 1;
// Loshchilov and Hutter, "Decoupled Weight Decay Regularization", ICLR 2019, algorithm 2.
//   adam:  g <- gradient + weight_decay w
//   adamw: g <- gradient,  w <- (1 - lr weight_decay) w
//   m <- beta1 m + (1 - beta1) g,  v <- beta2 v + (1 - beta2) g^2
//   w <- w - lr / (1 - beta1^t) * m / (sqrt(v) / sqrt(1 - beta2^t) + eps),  t = 1, 2, ...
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

// The state's vectors are m and v.
class Adam final : public Optimizer {
 public:
  // `config` must have passed check(). Its name selects adam or adamw.
  Adam(const OptimizerConfig& config, std::size_t size, processing::Processor& processor);

  // 128 times the relative value of a weight's last bit.
  static constexpr double kMinDecay = 0x1p-16;

  void set_config(const OptimizerConfig& config) override { config_ = config; }
  kernels::Rule begin(float lr, const Backdating& backdating) override;

 private:
  std::span<float> scalars() override { return scalars_; }

  OptimizerConfig config_;
  // Holds t and the pending decay. Like all state, t is a float. It stops growing after 2^24
  // updates, long after both bias corrections have reached 1.
  std::vector<float> scalars_;
};

}  // namespace paceline::optim
