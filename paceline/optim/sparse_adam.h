#pragma once

#include <cstddef>

#include "paceline/kernels/rules.h"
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
  SparseAdam(const OptimizerConfig& config, std::size_t size, processing::Processor& processor)
      : Optimizer(size, processor),
        config_(config),
        mean_(processor.allocate(size)),
        mean_square_(processor.allocate(size)) {}

  void set_config(const OptimizerConfig& config) override { config_ = config; }
  kernels::Rule begin(float lr, const Backdating& backdating) override;
  // Returns the vectors m and v, and the scalar t.
  OptimizerState state() override { return {{mean_.span(), mean_square_.span()}, {&steps_, 1}}; }

 private:
  OptimizerConfig config_;
  processing::Vector mean_;
  processing::Vector mean_square_;
  float steps_ = 0;
};

}  // namespace paceline::optim
