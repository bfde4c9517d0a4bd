#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "paceline/optim/optimizer.h"

// Implements torch.optim.SparseAdam. An update moves only the rows that it touches, also if their
// gradient is 0. All other rows keep their values and their moments. All rows share one t.
//
// Source: Kingma and Ba, "Adam: A Method for Stochastic Optimization", ICLR 2015, at the end of
// section 2. That form adds eps before the bias correction, unlike adam.h:
//   m <- m + (1 - beta1) (g - m),  v <- v + (1 - beta2) (g^2 - v)
//   w <- w - lr sqrt(1 - beta2^t) / (1 - beta1^t) * m / (sqrt(v) + eps),  t = 1, 2, ...
//
// An update with a share of a batch is treated as in adagrad.h. A row's moments decay only when it
// is touched, so they are not backdated.
namespace paceline::optim {

class SparseAdam final : public Optimizer {
 public:
  // `config` must have passed check().
  SparseAdam(const OptimizerConfig& config, std::size_t size)
      : config_(config), mean_(size), mean_square_(size) {}

  void set_config(const OptimizerConfig& config) override { config_ = config; }
  void begin(float lr, const Backdating& backdating = {}) override;
  void move(std::size_t first, std::span<float> parameters,
            std::span<const float> gradient) override;
  std::size_t size() const override { return mean_.size(); }
  // Returns the vectors m and v, and the scalar t.
  OptimizerState state() override { return {{mean_, mean_square_}, {&steps_, 1}}; }

 private:
  struct Factors {
    float gradient = 1;  // Factor on g.
    float one_minus_beta1 = 0;
    float one_minus_beta2 = 0;
    float step_size = 0;
    float eps = 0;
  };
  static void update(float* w, float* mean, float* mean_square, const float* gradient,
                     std::size_t size, Factors factors);

  OptimizerConfig config_;
  Factors factors_;
  std::vector<float> mean_;
  std::vector<float> mean_square_;
  float steps_ = 0;
};

}  // namespace paceline::optim
