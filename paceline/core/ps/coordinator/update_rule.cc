#include "paceline/core/ps/coordinator/update_rule.h"

#include <algorithm>
#include <cmath>

#include "paceline/core/ps/coordinator/clipping.h"

namespace paceline::core::ps {

// If an update has m samples of a superstep that was planned to have M, it moves the model by m/M
// of a step. No update moves the model further than a whole superstep would.
protocol::Update UpdateRule::make(std::span<const PendingPush> pushes, const Weights& weights) {
  const double done = static_cast<double>(ledger_.applied_count() + ledger_.skipped_count()) /
                      static_cast<double>(std::max<std::uint64_t>(ledger_.samples(), 1));
  const double lr = optim::lr_at(options_.schedule, options_.lr, std::min(done, 1.0));
  stats_.lr = lr;
  const double share = std::min(weights.share, 1.0);
  const double rate = options_.lr_scale == optim::LrScale::PerSample ? share : 1;
  protocol::Update update{.weight = weights.total,
                          .largest = weights.largest,
                          .lr = static_cast<float>(lr * rate),
                          .share = static_cast<float>(share),
                          .weights = weights.each};
  // A part's gradient is noisier than that of its batch, so Adam divides it by more. Adam's rate
  // therefore falls only with the root of the share (Malladi et al., "On the SDEs and Scaling Rules
  // for Adaptive Gradient Algorithms", 2022).
  if (roster_.split().is_split() && rate > 0)
    update.adam_gain = static_cast<float>(1 / std::sqrt(rate));
  add_clipping(update, pushes);
  for (const PendingPush& push : pushes) {
    update.pushes.push_back(push.id);
    behind_.note(static_cast<double>(ledger_.applied_count() - push.samples_applied) /
                 static_cast<double>(push.first.planned));
  }

  const optim::OptimizerConfig& optimizer = options_.optimizer;
  // The run does not correct the momentum of the workers' own optimizers.
  if (optimizer.name != "sgd" || share == 0 || roster_.has_workers_optimizers()) return update;
  const auto momentum =
      optim::scale_momentum(options_.momentum_scale, optimizer.momentum, optimizer.nesterov,
                            {.share = share, .rate = rate, .behind = behind_.value()});
  if (momentum) {
    update.momentum = {momentum->carried, momentum->displaced, momentum->kept, momentum->entered};
  }
  return update;
}

}  // namespace paceline::core::ps
