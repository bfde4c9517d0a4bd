#include "paceline/core/ps/coordinator/update_rule.h"

#include <algorithm>

namespace paceline::core::ps {

double scheduled_lr(const CoordinatorOptions& options, const Ledger& ledger) {
  const double done = static_cast<double>(ledger.applied_count() + ledger.skipped_count()) /
                      static_cast<double>(std::max<std::uint64_t>(ledger.samples(), 1));
  return optim::lr_at(options.schedule, options.lr, std::min(done, 1.0));
}

void UpdateRule::restore(const protocol::PolicyState& state, Version version) {
  behind_ = {state.behind, version};
}

void UpdateRule::save(protocol::PolicyState& state) const { state.behind = behind_.value(); }

protocol::Update UpdateRule::make(std::span<const PendingPush> pushes, const Weights& weights,
                                  const Situation& run) {
  const double share = std::min(weights.share, 1.0);
  const double rate = options_.lr_scale == optim::LrScale::PerSample ? share : 1;
  protocol::Update update{.weight = weights.total,
                          .largest = weights.largest,
                          .lr = static_cast<float>(run.lr * rate),
                          .share = static_cast<float>(share),
                          .weights = weights.each};
  for (const PendingPush& push : pushes) {
    update.pushes.push_back(push.id);
    behind_.note(static_cast<double>(run.samples_applied - push.samples_applied) /
                 static_cast<double>(push.first.planned));
  }

  const optim::OptimizerConfig& optimizer = options_.optimizer;
  if (optimizer.name != "sgd" || share == 0 || run.has_workers_optimizers) return update;
  const auto momentum =
      optim::scale_momentum(options_.momentum_scale, optimizer.momentum, optimizer.nesterov,
                            {.share = share, .rate = rate, .behind = behind_.value()});
  if (momentum) {
    update.momentum = {momentum->carried, momentum->displaced, momentum->kept, momentum->entered};
  }
  return update;
}

}  // namespace paceline::core::ps
