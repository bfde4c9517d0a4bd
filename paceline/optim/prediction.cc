#include "paceline/optim/prediction.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/kernels/vectors.h"
#include "paceline/processing/residence.h"

namespace paceline::optim {
namespace {

OptimizerConfig without_memory(OptimizerConfig config) {
  (config.name == "sgd" ? config.momentum : config.beta1) = 0;
  config.weight_decay = 0;
  config.nesterov = false;
  return config;
}

// Returns the factor by which the momentum scales a new gradient in its own update.
double displacement(const OptimizerConfig& config, const Backdating& update) {
  const bool is_sgd = config.name == "sgd";
  const auto momentum = backdate(is_sgd ? config.momentum : config.beta1, config.nesterov, update);
  const auto displaced = static_cast<double>(momentum.value_or(Momentum{}).displaced);
  return is_sgd ? displaced : displaced * (1 - config.beta1);
}

}  // namespace

bool is_predictable(const OptimizerConfig& config) {
  const bool is_adam = config.name == "adam" || config.name == "adamw";
  return config.name == "sgd" || (is_adam && !config.amsgrad);
}

Result<Prediction> Prediction::make(std::span<const OptimizerConfig> configs, std::size_t size,
                                    std::span<const ShardPart> parts,
                                    processing::Processor& processor) {
  std::vector<OptimizerConfig> own(configs.size());
  std::ranges::transform(configs, own.begin(), without_memory);
  auto optimizer = ShardOptimizer::make(own, size, parts, processor);
  if (!optimizer) return fail(optimizer.error());
  return Prediction(std::move(*optimizer), size, processor);
}

void Prediction::reset(std::span<float> weights, std::span<const float> pulled) {
  PACELINE_CHECK(weights.size() == start_.size() && pulled.size() == start_.size(), "one shard");
  processing::relocate(*processor_, start_);
  processing::copy(*processor_, pulled, weights);
  processing::copy(*processor_, weights, start_.span());
}

void Prediction::rebase(std::span<float> weights, std::span<const float> pulled) {
  PACELINE_CHECK(weights.size() == start_.size() && pulled.size() == start_.size(), "one shard");
  for (std::size_t at = 0; at < pulled.size(); at += processing::kMaxStagedFloats) {
    const std::size_t count = std::min(processing::kMaxStagedFloats, pulled.size() - at);
    processor_->run(kernels::Rebase{&weights[at], start_.data() + at, &pulled[at], count},
                    processing::launch_over(count));
  }
}

void Prediction::add(std::span<float> weights, std::span<const float> gradient,
                     const Update& update, std::span<const Hyperparameters> groups) {
  const Backdating on_servers{.share = update.share, .rate = update.share, .behind = update.behind};
  std::vector<Hyperparameters> own;
  for (const auto& [rate, config, skipped] : groups) {
    const auto factor = static_cast<float>(displacement(config, on_servers));
    own.push_back({rate * factor, without_memory(config), skipped});
  }
  const double steps = update.share / update.speed_share;  // Of the run, during this gradient.
  optimizer_.begin(static_cast<float>(kTrust * update.lr * steps), 0,
                   {.share = steps, .rate = update.share}, own, update.clipping);
  optimizer_.move(0, weights, Mean(gradient));
}

}  // namespace paceline::optim
