#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "paceline/algo/optim/optimizer.h"

// Adam and AdamW, as torch.optim's without amsgrad.
//
// Source: Kingma and Ba, "Adam: A Method for Stochastic Optimization", ICLR 2015, algorithm 1;
// Loshchilov and Hutter, "Decoupled Weight Decay Regularization", ICLR 2019, algorithm 2.
//   adam:  g <- gradient + weight_decay w
//   adamw: g <- gradient,  w <- (1 - lr weight_decay) w
//   m <- beta1 m + (1 - beta1) g,  v <- beta2 v + (1 - beta2) g^2
//   w <- w - lr / (1 - beta1^t) * m / (sqrt(v) / sqrt(1 - beta2^t) + eps),  t = 1, 2, ...
// What depends on t alone is computed in double, once a step.
//
// Deviation: a rate of 1e-5 and a decay of 0.01 shrink a weight by 1e-7 of itself a step. Floats
// are too coarse for that. So adamw gathers the decay of several steps and applies it when it
// reaches kLeastDecay. A weight without a gradient then shrinks by the right amount within 0.4 %,
// however small the steps are. (adam needs no such help: its decay is part of a gradient, which is
// scaled up.)
namespace paceline::optim {

class Adam final : public Optimizer {
 public:
  // config: checked; its name says which of the two.
  Adam(const OptimizerConfig& config, std::size_t size);

  // 128 times what the last bit of a weight is worth.
  static constexpr double kLeastDecay = 0x1p-16;

  void begin(float lr, const Momentum* momentum = nullptr) override;
  void move(std::size_t first, std::span<float> parameters,
            std::span<const float> gradient) override;
  std::size_t size() const override { return size_; }
  // m and v, and t with the decay that is yet to be applied.
  OptimizerState state() override;

 private:
  // Of the update under way. Both rules in one loop: adam has shrink 1, adamw has l2 0.
  struct Factors {
    float beta1 = 0, one_minus_beta1 = 0;
    float beta2 = 0, one_minus_beta2 = 0;
    float l2 = 0;           // times w, into the gradient
    float shrink = 1;       // of w, before the step
    float step_size = 0;    // lr / (1 - beta1^t)
    float root_factor = 0;  // 1 / sqrt(1 - beta2^t)
    float eps = 0;
  };
  static void update(float* w, float* mean, float* mean_square, const float* gradient,
                     std::size_t size, Factors factors);

  std::size_t size_;
  double beta1_;
  double beta2_;
  double weight_decay_;
  bool decoupled_;
  Factors factors_;
  std::vector<float> mean_;         // m
  std::vector<float> mean_square_;  // v
  // t, a float as all state is (it stands still at 2^24, where both corrections have long been 1),
  // and the decay that is yet to be applied.
  std::vector<float> scalars_;
};

}  // namespace paceline::optim
