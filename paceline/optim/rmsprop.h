#pragma once

#include "paceline/kernels/rules.h"
#include "paceline/optim/optimizer.h"

// Implements RMSprop as torch.optim does.
//
// Source: Tieleman and Hinton, lecture 6.5 of "Neural Networks for Machine Learning", 2012. The
// centered form is from Graves, "Generating Sequences With Recurrent Neural Networks", 2013.
//   g <- gradient + weight_decay w,  v <- alpha v + (1 - alpha) g^2
//   centered: a <- alpha a + (1 - alpha) g, and otherwise a = 0
//   b <- momentum b + g / (sqrt(v - a^2) + eps),  w <- w - lr b
//
// An update may have only the share s of a batch, and come late (momentum.h). As in adam.h, the
// step falls with the root of s, and b is backdated. But the averages decay by alpha in each
// update. With alpha^s, the loss of bench/simulated/optimizers.py ended 2% to 4% above one
// machine's.
//
// Deviation: if rounding makes v - a^2 negative, it counts as 0. PyTorch gives NaN.
namespace paceline::optim {

class RMSprop final : public Optimizer {
 public:
  using Optimizer::Optimizer;

  kernels::Rule begin(float lr, const Backdating& backdating) override;
};

}  // namespace paceline::optim
