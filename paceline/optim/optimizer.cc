#include "paceline/optim/optimizer.h"

#include <cmath>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/optim/adagrad.h"
#include "paceline/optim/adam.h"
#include "paceline/optim/names.h"
#include "paceline/optim/sgd.h"
#include "paceline/optim/sparse_adam.h"
#include "paceline/optim/update.h"
#include "paceline/processing/residence.h"

namespace paceline::optim {
namespace {

tl::unexpected<Error> out_of_range(std::string_view key, double value, std::string fix) {
  return bad_key(key, cat(key, " = ", value, " is out of range"), std::move(fix));
}

tl::unexpected<Error> not_of(std::string_view key, std::string_view name,
                             std::string_view of_others) {
  return bad_key(key, cat(name, " has no ", key),
                 cat("leave it out, or set optimizer.name to ", of_others));
}

// The shards compute in float, so the range must also hold after rounding: 1 - 1e-12 rounds to 1.
bool is_decay(double value) { return value >= 0 && static_cast<float>(value) < 1; }

bool is_nonnegative(double value) { return value >= 0 && std::isfinite(static_cast<float>(value)); }

Status check_no_momentum(const OptimizerConfig& config) {
  if (config.momentum != 0) return not_of("momentum", config.name, "sgd");
  if (config.nesterov) return not_of("nesterov", config.name, "sgd");
  return {};
}

Status check_no_betas(const OptimizerConfig& config) {
  constexpr std::string_view kAdams = "adam, adamw or sparse_adam";
  const OptimizerConfig unset;
  if (config.beta1 != unset.beta1) return not_of("beta1", config.name, kAdams);
  if (config.beta2 != unset.beta2) return not_of("beta2", config.name, kAdams);
  return {};
}

Status check_no_accumulator(const OptimizerConfig& config) {
  if (config.lr_decay != 0) return not_of("lr_decay", config.name, "adagrad");
  if (config.initial_accumulator_value != 0)
    return not_of("initial_accumulator_value", config.name, "adagrad");
  return {};
}

Status check_eps(const OptimizerConfig& config) {
  const auto eps = static_cast<float>(config.eps);
  if (eps > 0 && std::isfinite(eps)) return {};
  return out_of_range("eps", config.eps, "give a positive number that a float can hold");
}

Status check_sgd(const OptimizerConfig& config) {
  if (!is_decay(config.momentum)) {
    return out_of_range("momentum", config.momentum, "give at least 0 and less than 1");
  }
  if (config.nesterov && config.momentum == 0) {
    return bad_key("nesterov", "nesterov needs a momentum",
                   "set optimizer.momentum above 0, or nesterov to false");
  }
  if (auto ok = check_no_betas(config); !ok) return ok;
  if (config.eps != OptimizerConfig{}.eps) return not_of("eps", config.name, "another optimizer");
  return check_no_accumulator(config);
}

Status check_adam(const OptimizerConfig& config) {
  if (auto ok = check_no_momentum(config); !ok) return ok;
  if (!is_decay(config.beta1)) {
    return out_of_range("beta1", config.beta1, "give at least 0 and less than 1");
  }
  if (!is_decay(config.beta2)) {
    return out_of_range("beta2", config.beta2, "give at least 0 and less than 1");
  }
  if (auto ok = check_eps(config); !ok) return ok;
  return check_no_accumulator(config);
}

Status check_sparse_adam(const OptimizerConfig& config) {
  if (config.weight_decay != 0) return not_of("weight_decay", config.name, "another optimizer");
  return check_adam(config);
}

Status check_adagrad(const OptimizerConfig& config) {
  if (auto ok = check_no_momentum(config); !ok) return ok;
  if (auto ok = check_no_betas(config); !ok) return ok;
  if (!is_nonnegative(config.lr_decay))
    return out_of_range("lr_decay", config.lr_decay, "give 0 or a positive number");
  if (!is_nonnegative(config.initial_accumulator_value)) {
    return out_of_range("initial_accumulator_value", config.initial_accumulator_value,
                        "give 0 or a positive number");
  }
  return check_eps(config);
}

using CheckRule = Status (*)(const OptimizerConfig&);
constexpr Named<CheckRule> kRules[] = {{"sgd", check_sgd},
                                       {"adam", check_adam},
                                       {"adamw", check_adam},
                                       {"adagrad", check_adagrad},
                                       {"sparse_adam", check_sparse_adam}};

}  // namespace

Status check(const OptimizerConfig& config) {
  const auto check_rule = parse<CheckRule>(config.name, kRules, "name", "optimizer");
  if (!check_rule) return fail(check_rule.error());
  if (!is_nonnegative(config.weight_decay))
    return out_of_range("weight_decay", config.weight_decay, "give 0 or a positive number");
  return (*check_rule)(config);
}

Status check_for_table(const OptimizerConfig& config) {
  const auto moves_all = [](std::string_view key, std::string_view what, std::string fix) {
    return bad_key(key, cat(what, " would move every row of a table in each step"), std::move(fix));
  };
  if (config.name == "adam" || config.name == "adamw")
    return moves_all("name", config.name, "use sparse_adam, adagrad or sgd");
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
  if (first.momentum == 0 && later.momentum > 0) {
    return bad_key("momentum", "the run has begun without a momentum, so it keeps no velocity",
                   "make the optimizer with a momentum above 0");
  }
  return check(later);
}

Optimizer::Optimizer(std::size_t size, std::size_t vectors, processing::Processor& processor)
    : size_(size), processor_(processor) {
  while (vectors_.size() < vectors) vectors_.push_back(processor.allocate(size));
}

OptimizerState Optimizer::state() {
  OptimizerState state{.scalars = scalars()};
  for (processing::Vector& each : vectors_) state.vectors.push_back(each.span());
  return state;
}

void Optimizer::relocate() {
  for (processing::Vector& each : vectors_) processing::relocate(processor_, each);
}

void Optimizer::step(std::span<float> parameters, std::span<const float> gradient, float lr,
                     const Backdating& backdating) {
  PACELINE_CHECK(parameters.size() == size(), "the shard has the optimizer's size");
  const kernels::Rule rule = begin(lr, backdating);
  const Mean mean(gradient);
  std::vector<kernels::UpdateBlock> blocks;
  mean.cut(0, mean.size(), [&](kernels::Range range) {
    blocks.push_back({range, &rule, range.first});
  });
  run_update(processor_, mean, blocks, parameters);
}

Result<std::unique_ptr<Optimizer>> make_optimizer(const OptimizerConfig& config, std::size_t size,
                                                  processing::Processor& processor) {
  if (auto ok = check(config); !ok) return fail(ok.error());
  if (config.name == "sgd") return std::make_unique<SGD>(config, size, processor);
  if (config.name == "adagrad") return std::make_unique<Adagrad>(config, size, processor);
  if (config.name == "sparse_adam") return std::make_unique<SparseAdam>(config, size, processor);
  return std::make_unique<Adam>(config, size, processor);
}

}  // namespace paceline::optim
