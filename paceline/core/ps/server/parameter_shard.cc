#include "paceline/core/ps/server/parameter_shard.h"

#include <algorithm>
#include <utility>

#include "paceline/base/copy.h"

namespace paceline::core::ps {
namespace {

// All workers follow one schedule. The highest rate counts, because a worker that skips its step
// pushes a rate of 0.
std::vector<float> rates_of(std::span<const HeldPush* const> pushes) {
  std::vector<float> rates;
  for (const HeldPush* push : pushes) {
    if (push->rates.size() > rates.size()) rates.resize(push->rates.size());
    for (std::size_t g = 0; g < push->rates.size(); ++g) {
      rates[g] = std::max(rates[g], push->rates[g]);
    }
  }
  return rates;
}

}  // namespace

Status ParameterShard::configure(const protocol::Configure& configure) {
  std::vector<optim::OptimizerConfig> configs;
  for (const auto& each : configure.optimizer_configs) configs.push_back(from_protocol(each));
  auto optimizer = optim::ShardOptimizer::make(configs, configure.count, configure.parts);
  if (!optimizer) return fail(optimizer.error());
  optimizer_ = std::move(*optimizer);
  parameters_.resize(configure.count);
  return {};
}

void ParameterShard::set_parameters(std::span<const float> values) {
  copy_to(values.first(parameters_.size()), parameters_.begin());
  snapshot_ = nullptr;
}

Payload ParameterShard::parameters_and_state() {
  const std::size_t size = parameters_.size();
  const MutablePayload all = pool_->take((1 + optimizer_->state_vectors()) * size * sizeof(float));
  copy_to(parameters_, floats(all).begin());
  optimizer_->read_state(floats(all).subspan(size));
  return all;
}

Status ParameterShard::apply(const protocol::Update& update,
                             std::span<const HeldPush* const> pushes, PushMerger& merger,
                             bool will_be_sent) {
  if (update.weight == 0) return {};
  std::optional<optim::Momentum> momentum;
  if (const auto& given = update.momentum) {
    momentum = {given->carried, given->displaced, given->kept, given->entered};
  }
  optimizer_->begin(update.lr, update.share, momentum ? &*momentum : nullptr, rates_of(pushes),
                    {update.gradient_scale, update.max_value, update.adam_gain});
  const MutablePayload copy =
      will_be_sent ? pool_->take(parameters_.size() * sizeof(float)) : MutablePayload();
  Status merged = merger.merge(update, pushes, [&](std::size_t first, std::span<const float> mean) {
    const auto moved = std::span(parameters_).subspan(first, mean.size());
    optimizer_->move(first, moved, mean);
    if (copy) copy_to(moved, floats(copy).subspan(first).begin());
  });
  snapshot_ = merged ? copy : nullptr;
  return merged;
}

const Payload& ParameterShard::snapshot() {
  if (snapshot_) return snapshot_;
  const MutablePayload copy = pool_->take(parameters_.size() * sizeof(float));
  copy_to(parameters_, floats(copy).begin());
  return snapshot_ = copy;
}

}  // namespace paceline::core::ps
