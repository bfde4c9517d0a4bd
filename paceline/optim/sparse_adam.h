#pragma once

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
  using Optimizer::Optimizer;

  kernels::Rule begin(float lr, const Backdating& backdating) override;
};

}  // namespace paceline::optim
