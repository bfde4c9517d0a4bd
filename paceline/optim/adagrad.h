#pragma once

#include <cstddef>

#include "paceline/kernels/rules.h"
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
  Adagrad(const OptimizerConfig& config, std::size_t size, processing::Processor& processor);

  kernels::Rule begin(float lr, const Backdating& backdating) override;
};

}  // namespace paceline::optim
