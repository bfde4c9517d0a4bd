#include "paceline/optim/prediction.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/base/copy.h"
#include "paceline/base/vector_clones.h"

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

// A buffer may be infinite, so an unchanged value is not subtracted from itself.
PACELINE_VECTOR_CLONES
void move_onto(float* __restrict weights, float* __restrict start, const float* __restrict pulled,
               std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) {
    const float moved = weights[i] - start[i];
    weights[i] = start[i] = pulled[i] + (weights[i] == start[i] ? 0.0F : moved);
  }
}

}  // namespace

bool is_predictable(const OptimizerConfig& config) {
  return config.name == "sgd" || config.name == "adam" || config.name == "adamw";
}

Result<Prediction> Prediction::make(std::span<const OptimizerConfig> configs, std::size_t size,
                                    std::span<const ShardPart> parts) {
  std::vector<OptimizerConfig> own(configs.size());
  std::ranges::transform(configs, own.begin(), without_memory);
  auto optimizer = ShardOptimizer::make(own, size, parts);
  if (!optimizer) return fail(optimizer.error());
  return Prediction(std::move(*optimizer), size);
}

void Prediction::reset(std::span<float> weights, std::span<const float> pulled) {
  PACELINE_CHECK(weights.size() == start_.size() && pulled.size() == start_.size(), "one shard");
  copy_to(pulled, weights.begin());
  copy_to(pulled, start_.begin());
}

void Prediction::rebase(std::span<float> weights, std::span<const float> pulled) {
  PACELINE_CHECK(weights.size() == start_.size() && pulled.size() == start_.size(), "one shard");
  move_onto(weights.data(), start_.data(), pulled.data(), start_.size());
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
  optimizer_.move(0, weights, gradient);
}

}  // namespace paceline::optim
