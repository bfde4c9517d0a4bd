#include "paceline/optim/traits.h"

#include <algorithm>
#include <cmath>
#include <string>

#include "paceline/base/text.h"
#include "paceline/optim/adadelta.h"
#include "paceline/optim/adagrad.h"
#include "paceline/optim/adam.h"
#include "paceline/optim/names.h"
#include "paceline/optim/rmsprop.h"
#include "paceline/optim/sgd.h"
#include "paceline/optim/sparse_adam.h"

namespace paceline::optim {
namespace {

constexpr Option kOptions[] = {
    {"optimizer.momentum", &OptimizerConfig::momentum, OptionRange::Decay,
     "sgd, rmsprop: at least 0, less than 1."},
    {"optimizer.nesterov", &OptimizerConfig::nesterov, OptionRange::Flag,
     "sgd: uses Nesterov momentum."},
    {"optimizer.weight_decay", &OptimizerConfig::weight_decay, OptionRange::Nonnegative,
     "Weight decay, as in PyTorch."},
    {"optimizer.beta1", &OptimizerConfig::beta1, OptionRange::Decay,
     "Adam's variants: decay of the mean."},
    {"optimizer.beta2", &OptimizerConfig::beta2, OptionRange::Decay,
     "Adam's variants: decay of the mean square."},
    {"optimizer.eps", &OptimizerConfig::eps, OptionRange::Positive,
     "All but sgd: term added to the denominator. adadelta's default is 1e-06."},
    {"optimizer.lr_decay", &OptimizerConfig::lr_decay, OptionRange::Nonnegative,
     "adagrad: decay of the learning rate."},
    {"optimizer.initial_accumulator_value", &OptimizerConfig::initial_accumulator_value,
     OptionRange::Nonnegative, "adagrad: first value of the sum of squares."},
    {"optimizer.amsgrad", &OptimizerConfig::amsgrad, OptionRange::Flag,
     "adam, adamw: uses AMSGrad."},
    {"optimizer.decoupled_weight_decay", &OptimizerConfig::decoupled_weight_decay,
     OptionRange::Flag, "radam: decays as adamw does."},
    {"optimizer.alpha", &OptimizerConfig::alpha, OptionRange::Decay,
     "rmsprop: decay of the averages."},
    {"optimizer.centered", &OptimizerConfig::centered, OptionRange::Flag,
     "rmsprop: normalizes by the variance."},
    {"optimizer.rho", &OptimizerConfig::rho, OptionRange::Decay,
     "adadelta: decay of the averages."}};

template <typename Class>
std::unique_ptr<Optimizer> construct(const OptimizerConfig& config, std::size_t size,
                                     processing::Processor& processor) {
  return std::make_unique<Class>(config, size, processor);
}

}  // namespace

std::span<const Option> all_options() { return kOptions; }

std::span<const RuleTraits> all_traits() {
  static const RuleTraits kRules[] = {
      {.name = "sgd",
       .torch_class = "SGD",
       .make = construct<SGD>,
       .options = {"momentum", "nesterov", "weight_decay"},
       .vectors = {{"momentum_buffer", "momentum"}},
       .updates_tables = true},
      {.name = "adam",
       .torch_class = "Adam",
       .make = construct<Adam>,
       .options = {"weight_decay", "beta1", "beta2", "eps", "amsgrad"},
       .vectors = {{"exp_avg"}, {"exp_avg_sq"}, {"max_exp_avg_sq", "amsgrad"}},
       .scalars = 2},
      {.name = "adamw",
       .torch_class = "AdamW",
       .make = construct<Adam>,
       .options = {"weight_decay", "beta1", "beta2", "eps", "amsgrad"},
       .vectors = {{"exp_avg"}, {"exp_avg_sq"}, {"max_exp_avg_sq", "amsgrad"}},
       .scalars = 2},
      {.name = "radam",
       .torch_class = "RAdam",
       .make = construct<RAdam>,
       .options = {"weight_decay", "beta1", "beta2", "eps", "decoupled_weight_decay"},
       .vectors = {{"exp_avg"}, {"exp_avg_sq"}},
       .scalars = 2},
      {.name = "sparse_adam",
       .torch_class = "SparseAdam",
       .make = construct<SparseAdam>,
       .options = {"beta1", "beta2", "eps"},
       .vectors = {{"exp_avg"}, {"exp_avg_sq"}},
       .scalars = 1,
       .updates_tables = true},
      {.name = "adagrad",
       .torch_class = "Adagrad",
       .make = construct<Adagrad>,
       .options = {"weight_decay", "eps", "lr_decay", "initial_accumulator_value"},
       .vectors = {{"sum"}},
       .scalars = 1,
       .updates_tables = true},
      {.name = "adadelta",
       .torch_class = "Adadelta",
       .make = construct<Adadelta>,
       .options = {"weight_decay", "eps", "rho"},
       .vectors = {{"square_avg"}, {"acc_delta"}},
       .scalars = 1},
      {.name = "rmsprop",
       .torch_class = "RMSprop",
       .make = construct<RMSprop>,
       .options = {"momentum", "weight_decay", "eps", "alpha", "centered"},
       .vectors = {{"square_avg"}, {"momentum_buffer", "momentum"}, {"grad_avg", "centered"}},
       .scalars = 1}};
  return kRules;
}

namespace {

template <typename Predicate>
std::vector<std::string> names_of_rules(const Predicate& matches) {
  std::vector<std::string> names;
  for (const RuleTraits& rule : all_traits()) {
    if (matches(rule)) names.emplace_back(rule.name);
  }
  return names;
}

bool is_kept(const StateVector& vector, const OptimizerConfig& config) {
  return vector.option.empty() ||
         std::ranges::find(kOptions, vector.option, &Option::name)->value_in(config) != 0;
}

// Returns what to give instead, or an empty text. The shards compute in float, so the range must
// also hold after rounding: 1 - 1e-12 rounds to 1.
std::string_view range_advice(OptionRange range, double value) {
  const auto rounded = static_cast<float>(value);
  if (range == OptionRange::Decay)
    return value >= 0 && rounded < 1 ? "" : "give at least 0 and less than 1";
  if (range == OptionRange::Positive)
    return rounded > 0 && std::isfinite(rounded) ? ""
                                                 : "give a positive number that a float can hold";
  return value >= 0 && std::isfinite(rounded) ? "" : "give 0 or a positive number";
}

Status check_option(const RuleTraits& rule, const Option& option, double value) {
  static const OptimizerConfig kUnset;
  if (value == option.value_in(kUnset)) return {};
  if (!rule.has(option)) {
    const auto others = names_of_rules([&](const RuleTraits& other) { return other.has(option); });
    return bad_key(option.name(), cat(rule.name, " has no ", option.name()),
                   cat("leave it out, or set optimizer.name to one of ", join(others)));
  }
  const std::string_view advice = range_advice(option.range, value);
  if (advice.empty()) return {};
  return bad_key(option.name(), cat(option.name(), " = ", value, " is out of range"),
                 std::string(advice));
}

}  // namespace

double Option::value_in(const OptimizerConfig& config) const {
  return std::visit([&](auto field) { return static_cast<double>(config.*field); }, member);
}

bool RuleTraits::has(const Option& option) const {
  return std::ranges::find(options, option.name()) != options.end();
}

const RuleTraits* find_traits(std::string_view name) {
  const std::span<const RuleTraits> rules = all_traits();
  const auto found = std::ranges::find(rules, name, &RuleTraits::name);
  return found == rules.end() ? nullptr : &*found;
}

std::vector<std::string_view> state_keys(const OptimizerConfig& config) {
  std::vector<std::string_view> keys;
  const RuleTraits* const rule = find_traits(config.name);
  if (rule == nullptr) return keys;
  for (const StateVector& vector : rule->vectors) {
    if (is_kept(vector, config)) keys.push_back(vector.key);
  }
  return keys;
}

Status check(const OptimizerConfig& config) {
  const RuleTraits* const rule = find_traits(config.name);
  if (rule == nullptr) {
    const auto names = names_of_rules([](const RuleTraits&) { return true; });
    return unknown_word(config.name, names, "name", "optimizer");
  }
  for (const Option& option : kOptions) {
    if (auto ok = check_option(*rule, option, option.value_in(config)); !ok) return ok;
  }
  if (config.nesterov && config.momentum == 0) {
    return bad_key("nesterov", "nesterov needs a momentum",
                   "set optimizer.momentum above 0, or nesterov to false");
  }
  return {};
}

Status check_for_table(const OptimizerConfig& config) {
  const auto moves_all = [](std::string_view key, std::string_view what, std::string fix) {
    return bad_key(key, cat(what, " would move every row of a table in each step"), std::move(fix));
  };
  const auto fits = [](const RuleTraits& rule) { return rule.updates_tables; };
  if (const RuleTraits* const rule = find_traits(config.name); rule == nullptr || !fits(*rule))
    return moves_all("name", config.name, cat("use one of ", join(names_of_rules(fits))));
  if (config.momentum != 0)
    return moves_all("momentum", "a momentum", "set it to 0, or use sparse_adam or adagrad");
  if (config.weight_decay != 0) {
    return moves_all("weight_decay", "a weight decay",
                     "set it to 0, and add a penalty on the touched rows to the loss");
  }
  return {};
}

Status check_change(const OptimizerConfig& first, const OptimizerConfig& later) {
  if (later.name != first.name) {
    return bad_key("name", cat("the run has begun with ", first.name), "keep one optimizer");
  }
  if (auto ok = check(later); !ok) return ok;
  for (const StateVector& vector : find_traits(later.name)->vectors) {
    if (is_kept(vector, first) || !is_kept(vector, later)) continue;
    return bad_key(
        vector.option,
        cat("the run has begun without ", vector.option, ", so it keeps no ", vector.key),
        cat("make the optimizer with ", vector.option));
  }
  return {};
}

}  // namespace paceline::optim
