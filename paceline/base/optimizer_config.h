#pragma once

#include <string>

namespace paceline {

// Holds the [optimizer] table of a configuration, without the learning rate. The run owns the
// learning rate and passes it with each step. optim/traits.h describes each option.
struct OptimizerConfig {
  std::string name = "sgd";
  double momentum = 0;
  bool nesterov = false;
  double weight_decay = 0;
  double beta1 = 0.9;
  double beta2 = 0.999;
  double eps = 1e-8;
  double lr_decay = 0;
  double initial_accumulator_value = 0;
  bool amsgrad = false;
  bool decoupled_weight_decay = false;
  double alpha = 0.99;
  bool centered = false;
  double rho = 0.9;

  bool operator==(const OptimizerConfig&) const = default;
};

}  // namespace paceline
