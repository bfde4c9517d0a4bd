#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <string_view>
#include <variant>
#include <vector>

#include "paceline/base/optimizer_config.h"
#include "paceline/base/result.h"

namespace paceline::processing {
class Processor;
}  // namespace paceline::processing

// Describes the update rules and their options. The configuration, the checkpoints and the Python
// package all read the two tables of traits.cc.
namespace paceline::optim {

using paceline::OptimizerConfig;
class Optimizer;

enum class OptionRange { Flag, Decay, Nonnegative, Positive };

struct Option {
  std::string_view key;  // In a configuration, such as "optimizer.eps".
  std::variant<double OptimizerConfig::*, bool OptimizerConfig::*> member;
  OptionRange range;
  std::string_view doc;

  // The name is also PyTorch's, which joins beta1 and beta2 into `betas`.
  std::string_view name() const { return key.substr(key.find('.') + 1); }
  double value_in(const OptimizerConfig& config) const;  // A flag is 0 or 1.
};

// A vector of the state, which has a number for each parameter.
struct StateVector {
  std::string_view key;          // In PyTorch's optimizer.state.
  std::string_view option = {};  // If given, the rule keeps the vector only if this one is not 0.
};

struct RuleTraits {
  using Make = std::unique_ptr<Optimizer> (*)(const OptimizerConfig&, std::size_t size,
                                              processing::Processor&);

  std::string_view name;
  std::string_view torch_class;  // In torch.optim.
  Make make;
  std::vector<std::string_view> options;
  std::vector<StateVector> vectors;  // Checkpoints store them in this order.
  std::size_t scalars = 0;           // For each tensor. The first one counts its steps.
  bool updates_tables = false;       // It can leave a row without a gradient alone.

  bool has(const Option& option) const;
};

std::span<const Option> all_options();
std::span<const RuleTraits> all_traits();
const RuleTraits* find_traits(std::string_view name);  // Null for an unknown rule.

// Returns the keys of the vectors that an optimizer with this config keeps.
std::vector<std::string_view> state_keys(const OptimizerConfig& config);

// The errors of these checks name the key, such as "optimizer.momentum".
Status check(const OptimizerConfig& config);
// Checks that the rule leaves a row without a gradient alone, as a table needs.
Status check_for_table(const OptimizerConfig& config);
// Checks that an optimizer which was made with `first` has the state that `later` needs.
Status check_change(const OptimizerConfig& first, const OptimizerConfig& later);

}  // namespace paceline::optim
