#include "paceline/core/ps/coordinator/update_rule.h"

#include <algorithm>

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
  add_clipping(update, pushes);
  for (const PendingPush& push : pushes) {
    update.pushes.push_back(push.id);
    behind_.note(static_cast<double>(ledger_.applied_count() - push.samples_applied) /
                 static_cast<double>(push.first.planned));
  }
  const protocol::Backdating backdating{.share = share, .rate = rate, .behind = behind_.value()};
  if (options_.momentum_scale == optim::MomentumScale::Backdated && share > 0 &&
      backdating != protocol::Backdating{})
    update.backdating = backdating;
  return update;
}

}  // namespace paceline::core::ps
