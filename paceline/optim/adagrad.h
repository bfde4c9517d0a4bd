#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "paceline/optim/optimizer.h"

// Implements Adagrad as torch.optim does.
//
// Source: Duchi, Hazan and Singer, "Adaptive Subgradient Methods for Online Learning and Stochastic
// Optimization", JMLR 2011.
//   g <- gradient + weight_decay w,  s <- s + g^2
//   w <- w - lr / (1 + (t - 1) lr_decay) * g / (sqrt(s) + eps),  t = 1, 2, ...
//
// An update may have only a share of a batch (momentum.h). Then the rule gets g times that share,
// with the learning rate of a whole batch, and t grows by the share. So a row that occurs once in a
// batch moves as it does on one machine. Without momentum, a stale gradient needs no correction.
namespace paceline::optim {

class Adagrad final : public Optimizer {
 public:
  // `config` must have passed check().
  Adagrad(const OptimizerConfig& config, std::size_t size);

  void set_config(const OptimizerConfig& config) override { config_ = config; }
  void begin(float lr, const Backdating& backdating = {}) override;
  void move(std::size_t first, std::span<float> parameters,
            std::span<const float> gradient) override;
  std::size_t size() const override { return sum_.size(); }
  // Returns the vector s and the scalar t.
  OptimizerState state() override { return {{sum_}, {&steps_, 1}}; }

 private:
  struct Factors {
    float weight_decay = 0;
    float gradient = 1;  // Factor on g.
    float step_size = 0;
    float eps = 0;
  };
  static void update(float* w, float* sum, const float* gradient, std::size_t size,
                     Factors factors);

  OptimizerConfig config_;
  Factors factors_;
  std::vector<float> sum_;
  float steps_ = 0;
};

}  // namespace paceline::optim
