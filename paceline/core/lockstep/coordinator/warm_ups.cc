#include "paceline/core/lockstep/coordinator/warm_ups.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::uint32_t kWarmUpWindows = 2;

}  // namespace

// The windows stand for steps that the script has missed. The main script would print their losses.
bool WarmUps::begin(const Plan& plan, std::span<const Candidate> candidates, std::uint64_t step) {
  const bool is_under_way = run_.progress.has_begun() &&
                            step >= job_.script.phase.step + kWarmUpWindows &&
                            std::ranges::any_of(candidates, &Candidate::has_weights);
  bool has_begun = false;
  for (const Candidate& worker : candidates) {
    const bool is_cold = is_under_way && job_.script.auditing.is_possible &&
                         run_.roster.at(worker.id).report->released == 0 &&
                         worker.id != run_.roster.main();
    if (!is_cold) deadlines_[worker.id] = {};
    if (deadlines_.contains(worker.id) || !plan.shares.contains(worker.id)) continue;
    deadlines_[worker.id] = run_.out.now() + run_.options.timeouts.start;
    run_.out.send(worker_node(worker.id), order_for(worker.id));
    run_.out.log(Level::Info, cat("worker ", worker.id, " warms up while the others train"));
    run_.metrics.set_state(worker.id, Metrics::State::CatchingUp);
    has_begun = true;
  }
  return has_begun;
}

protocol::Audit WarmUps::order_for(WorkerId worker) const {
  const sync::Batching& batch = job_.situation.batch;
  const std::uint64_t most = std::min(batch.samples, run_.roster.at(worker).script.capacity);
  protocol::Audit order{.rule = run_.progress.rule()};
  std::uint64_t size = batch.least;
  for (std::uint32_t window = 0; window < kWarmUpWindows; ++window) {
    if (const std::uint64_t wanted = batch.small_part() << window; wanted <= most) size = wanted;
    order.tasks.push_back({window, {0, size}});
  }
  return order;
}

void WarmUps::take(WorkerId worker, const protocol::Sketch& sketch) {
  if (sketch.audit == 0 && sketch.task + 1 == kWarmUpWindows) deadlines_[worker] = {};
}

bool WarmUps::is_busy(WorkerId worker) const {
  return deadlines_.contains(worker) && run_.out.now() < deadlines_.at(worker) &&
         worker != run_.roster.main() && run_.roster.at(worker).assigned == 0;
}

bool WarmUps::cancel() {
  bool was_anybody_busy = false;
  for (auto& [worker, deadline] : deadlines_) {
    was_anybody_busy |= is_busy(worker);
    deadline = {};
  }
  return was_anybody_busy;
}

}  // namespace paceline::core::lockstep
