#include "paceline/parameter_server/coordinator/update_rule.h"

#include <algorithm>
#include <cmath>

namespace paceline::parameter_server {
namespace {

// The update clips the mean of its pushes, as their script would clip the gradient of one batch. A
// single plain push brings its norm. For any other mean, DecisionLog gets the norm from the
// servers.
//
// Merged pushes spare the servers that pass. At equal rates, the mean of their norms is at least
// the norm of their mean. It scales them about as much as their own updates would.
void add_clipping(protocol::Update& update, std::span<const PendingPush> pushes, float max_norm,
                  bool is_merged) {
  if (update.weight == 0) return;
  for (const PendingPush& push : pushes) {
    update.max_norm = std::max(update.max_norm, push.reduction.max_norm);
    update.max_value = std::max(update.max_value, push.reduction.max_value);
  }
  if (max_norm > 0 && (update.max_norm == 0 || max_norm < update.max_norm))
    update.max_norm = max_norm;
  if (update.max_norm == 0 || (update.weights.size() != 1 && !is_merged)) return;
  double norm = 0;
  for (std::size_t i = 0; i < update.weights.size(); ++i) {
    const double share =
        static_cast<double>(update.weights[i]) / static_cast<double>(update.weight);
    if (share > 0) norm += share * std::max(pushes[i].norm, 0.0);
  }
  update.norm = norm;
}

}  // namespace

// If an update has m samples of a superstep that was planned to have M, it moves the model by m/M
// of that superstep's steps. No update moves the model further than one step would.
protocol::Update UpdateRule::make(std::span<const PendingPush> pushes, const Weights& weights,
                                  float max_norm) {
  const double done = static_cast<double>(ledger_.applied_count() + ledger_.skipped_count()) /
                      static_cast<double>(std::max<std::uint64_t>(ledger_.samples(), 1));
  const auto step_size = [&](const PendingPush& push) {
    return static_cast<double>(push.first.planned) / weights.steps;
  };
  double lr = optim::lr_at(options_.schedule, options_.lr, std::min(done, 1.0));
  if (options_.lr_scale == optim::LrScale::SqrtWorkers && !pushes.empty())
    lr *= std::sqrt(
        std::max(step_size(pushes.front()) / static_cast<double>(options_.batch_size), 1.0));
  stats_.lr = lr;
  const double share = std::min(weights.share * weights.steps, 1.0);  // of a step
  const double rate = options_.lr_scale == optim::LrScale::PerUpdate ? 1 : share;
  protocol::Update update{.weight = weights.total,
                          .largest = weights.largest,
                          .lr = static_cast<float>(lr * rate),
                          .share = static_cast<float>(std::min(weights.share, 1.0)),
                          .weights = weights.each};
  add_clipping(update, pushes, max_norm, weights.is_merged);
  for (const PendingPush& push : pushes) {
    update.pushes.push_back(push.id);
    if (push.version < push.released.version) has_early_steps_ = true;
    behind_.note(static_cast<double>(ledger_.applied_count() - push.samples_applied) /
                 step_size(push));
  }
  const protocol::Backdating backdating{.share = share, .rate = rate, .behind = behind_.value()};
  if (options_.momentum_scale == optim::MomentumScale::Backdated && share > 0 &&
      backdating != protocol::Backdating{}) {
    update.backdating = backdating;
    if (options_.lr_scale != optim::LrScale::PerUpdate)
      update.lr *= static_cast<float>(damping() * cooldown(step_size(pushes.front())));
  }
  return update;
}

// Adam's steps do not shrink with the gradient, so very stale ones keep the model from settling.
// Under SGD, damping did harm.
double UpdateRule::damping() const {
  const auto is_sgd = [](const protocol::OptimizerConfig& config) { return config.name == "sgd"; };
  if (!has_early_steps_ || std::ranges::any_of(roster_.optimizer_configs(), is_sgd)) return 1;
  return kUndampedStaleness / std::max(behind_.value(), kUndampedStaleness);
}

// A very stale gradient throws the model off for a moment. In mid-run, the next fresh gradients
// repair that. But a run ends with its latest gradients, and so does each epoch of a script. At a
// constant learning rate that has cost up to ten points on CIFAR-10. So the learning rate falls
// linearly over the last few steps. This returns the factor, which is always 1 if no gradient is
// late.
double UpdateRule::cooldown(double step_size) const {
  constexpr double kLengthOverStaleness = 5;
  constexpr double kLargestShare = 0.05;  // of the budget, or of a script's epoch
  const std::uint64_t span = options_.samples > 0
                                 ? ledger_.samples()
                                 : std::min(ledger_.samples(), roster_.dataset_size());
  const double length = std::min(kLengthOverStaleness * behind_.value() * step_size,
                                 kLargestShare * static_cast<double>(span));
  const auto left = static_cast<double>(ledger_.free_count() + ledger_.leased_count());
  return left < length ? left / length : 1;
}

}  // namespace paceline::parameter_server
