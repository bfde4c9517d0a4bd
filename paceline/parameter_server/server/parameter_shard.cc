#include "paceline/parameter_server/server/parameter_shard.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <utility>

#include "paceline/processing/residence.h"

namespace paceline::parameter_server {
namespace {

// The pushes of an update may come from before and after a scheduler's change. The update gets the
// mean of their learning rates, and each gradient counts by its own rate. So each push moves the
// model as far as its own update would.
struct Scheduled {
  protocol::Update update;
  std::vector<protocol::Hyperparameters> groups = {};
};

// A push has one weight for all groups. That is exact if a scheduler scales all their rates alike.
void weigh_by_rates(protocol::Update& update, std::span<const HeldPush* const> pushes) {
  std::set<double> rates;
  std::vector<double> products;
  for (std::size_t i = 0; i < pushes.size(); ++i) {
    double rate = 0;
    for (const auto& group : pushes[i]->hyperparameters) rate += std::abs(double{group.rate});
    if (update.weights[i] > 0) rates.insert(rate);
    products.push_back(rate * static_cast<double>(update.weights[i]));
  }
  if (rates.size() < 2) return;
  const double largest = std::ranges::max(products);
  update.largest = std::uint64_t{1} << 32U;
  update.weight = 0;
  for (std::size_t i = 0; i < pushes.size(); ++i) {
    update.weights[i] = static_cast<std::uint64_t>(std::ldexp(products[i] / largest, 32));
    update.weight += update.weights[i];
  }
}

Scheduled follow_schedule(const protocol::Update& update, std::span<const HeldPush* const> pushes,
                          bool has_code) {
  Scheduled scheduled{update};
  const bool has_weights = !has_code && update.weights.size() == pushes.size();
  double total = 0;
  for (std::size_t i = 0; i < pushes.size(); ++i) {
    std::optional<double> share;
    if (has_weights) {
      total += static_cast<double>(update.weights[i]);
      share = static_cast<double>(update.weights[i]) / std::max(total, 1.0);
    }
    merge_hyperparameters(scheduled.groups, pushes[i]->hyperparameters, share);
  }
  if (has_weights) weigh_by_rates(scheduled.update, pushes);
  return scheduled;
}

}  // namespace

Status ParameterShard::configure(const protocol::Configure& configure) {
  auto optimizer = optim::ShardOptimizer::make(configure.optimizer_configs, configure.count,
                                               configure.parts, *processor_);
  if (!optimizer) return fail(optimizer.error());
  optimizer_ = std::move(*optimizer);
  script_buffers_ = ScriptBuffers(configure.parts);
  if (parameters_.size() != configure.count) parameters_ = processor_->allocate(configure.count);
  dense_count_ = dense_count_of(configure);
  has_code_ = !configure.coding.spec.empty();
  return {};
}

void ParameterShard::set_parameters(std::span<const float> values) {
  processing::copy(*processor_, values.first(parameters_.size()), parameters_.span());
  snapshot_ = nullptr;
}

Payload ParameterShard::parameters_and_state() {
  const std::size_t size = parameters_.size();
  const MutablePayload all = pool_->take(checkpoint_bytes());
  processing::copy(*processor_, parameters(), floats(all).first(size));
  optimizer_->read_state(floats(all).subspan(size));
  return all;
}

Status ParameterShard::check(std::span<const protocol::Hyperparameters> hyperparameters) const {
  return optimizer_->check(for_optimizer(hyperparameters));
}

Result<double> ParameterShard::squared_norm(const protocol::Update& update,
                                            std::span<const HeldPush* const> pushes,
                                            PushMerger& merger) const {
  double sum = 0;
  if (update.weight == 0) return sum;
  const auto add = [&](std::size_t first, const optim::Mean& mean) {
    sum += optimizer_->squared_norm(first, mean);
  };
  const Status merged =
      merger.merge(follow_schedule(update, pushes, has_code_).update, pushes, add);
  if (!merged) return fail(merged.error());
  return std::isfinite(sum) ? sum : protocol::kMaxSquaredNorm;
}

Result<std::vector<std::uint64_t>> ParameterShard::apply(const protocol::Update& update,
                                                         Version version,
                                                         std::span<const HeldPush* const> pushes,
                                                         PushMerger& merger, bool will_be_sent) {
  processing::relocate(*processor_, parameters_);
  calm_.follow(update.calm, parameters(), dense_count_);
  if (update.restores) return restore();
  std::vector<std::uint64_t> rows;
  if (update.weight == 0) return rows;
  const auto [weighed, groups] = follow_schedule(update, pushes, has_code_);
  const auto [share, rate, behind] = update.backdating.value_or(protocol::Backdating{});
  const bool has_values =
      script_buffers_.take(update, pushes, version, parameters_.span(), *processor_);
  optimizer_->begin(update.lr, has_values ? 0 : update.share, {share, rate, behind},
                    for_optimizer(groups),
                    optim::Clipping::of(update.norm.value_or(0), update.norm ? update.max_norm : 0,
                                        update.max_value));
  const MutablePayload copy = will_be_sent ? pool_->take(dense().size_bytes()) : MutablePayload();
  Status merged = merger.merge(weighed, pushes, [&](std::size_t first, const optim::Mean& mean) {
    const auto moved = parameters_.span().subspan(first, mean.size());
    const bool is_row = first >= dense_count_;
    if (is_row) {
      calm_.keep_row(first, moved);
      rows.push_back(first);
    }
    optimizer_->move(
        first, moved, mean,
        copy && !is_row ? floats(copy).subspan(first, mean.size()) : std::span<float>());
  });
  snapshot_ = merged ? copy : nullptr;
  if (!merged) return fail(merged.error());
  merger.end_update();
  return rows;
}

// The momentum holds the oscillation, so it begins anew.
std::vector<std::uint64_t> ParameterShard::restore() {
  optimizer_->clear_momentum();
  snapshot_ = nullptr;
  return calm_.restore(parameters_.span());
}

const Payload& ParameterShard::snapshot() {
  if (snapshot_) return snapshot_;
  const MutablePayload copy = pool_->take(dense().size_bytes());
  processing::copy(*processor_, dense(), floats(copy));
  return snapshot_ = copy;
}

Payload ParameterShard::whole() {
  if (dense_count_ == parameters_.size()) return snapshot();
  return copy_of(std::as_bytes(parameters()), *pool_);
}

}  // namespace paceline::parameter_server
