#include "paceline/monitoring/report/observer/policy_stalls.h"

#include <utility>

#include "paceline/monitoring/report/stalls.h"

namespace paceline::monitoring {

void PolicyStalls::watch(Time now, const core::RunStats& stats, std::uint64_t step) {
  if (stats.lockstep) return;
  std::erase_if(open_, [&](const auto& open) {
    const core::WorkerStats& worker = stats.workers[open.first.value];
    const bool is_over = worker.state != core::WorkerStats::State::Late;
    if (is_over) end(open.first, worker.late.away - open.second);
    return is_over;
  });
  const std::optional<std::uint64_t> before = std::exchange(cancelled_, stats.pushes.cancelled);
  if (before == cancelled_) return;
  known_.resize(stats.workers.size());
  for (WorkerId id{0}; id.value < known_.size(); ++id.value) {
    const core::Lateness& late = stats.workers[id.value].late;
    // The first totals are those of earlier coordinators.
    if (before && late.stalls > known_[id.value].stalls) begin(now, stats, id, step);
    known_[id.value] = late;
  }
}

void PolicyStalls::begin(Time now, const core::RunStats& stats, WorkerId worker,
                         std::uint64_t step) {
  using State = core::WorkerStats::State;
  constexpr std::size_t kMaxStalls = 64;
  constexpr std::size_t kMaxSubstitutes = 16;
  const core::Lateness& late = stats.workers[worker.value].late;
  const Duration cost = late.cost - known_[worker.value].cost;
  core::Stall stall{.worker = worker, .at = now - cost - stats.started, .step = step, .cost = cost};
  for (WorkerId id{0}; id.value < stats.workers.size(); ++id.value) {
    const State state = stats.workers[id.value].state;
    const bool takes_over = state != State::Out && state != State::Late && state != State::Idle;
    if (takes_over && stall.substitutes.size() < kMaxSubstitutes) stall.substitutes.push_back(id);
  }
  if (stalls_.size() >= kMaxStalls) stalls_.erase(stalls_.begin());
  stalls_.push_back(stall_json(stall));
  open_[worker] = late.away;
}

void PolicyStalls::end(WorkerId worker, Duration away) {
  for (auto stall = stalls_.rbegin(); stall != stalls_.rend(); ++stall) {
    if (field(*stall, "rank") != worker.value) continue;
    (*stall)["late_seconds"] = to_seconds(away);
    return;
  }
}

}  // namespace paceline::monitoring
