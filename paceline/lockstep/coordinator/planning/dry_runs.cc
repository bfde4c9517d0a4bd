#include "paceline/lockstep/coordinator/planning/dry_runs.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::lockstep {

// The main worker makes no dry runs, because its loop runs only the steps.
bool DryRuns::can_calibrate(WorkerId member) const {
  return job_.script.auditing.is_possible && member != run_.roster.main();
}

// A new process needs the warm-up, even if its machine's speed is known. A warm process needs a
// calibration only to measure its speed, and not if the user wants all workers in any case.
bool DryRuns::needs_calibration(WorkerId member) const {
  if (!can_calibrate(member) || calibrated_.contains(member)) return false;
  const bool is_cold = run_.roster.at(member).report->released == 0 && !orders_.contains(member);
  return is_cold || (!run_.step_times.of(member) && !job_.planner_input.user.wants_all_workers());
}

void DryRuns::calibrate(WorkerId member) {
  const sync::Batching& batch = job_.planner_input.batch;
  const std::uint64_t max_part = std::min(batch.samples, run_.roster.at(member).script.capacity);
  const std::uint64_t small = batch.small_part() <= max_part ? batch.small_part() : batch.min_part;
  const std::uint64_t wanted = std::min(std::max(2 * small, batch.samples / 4), max_part);
  const std::uint64_t large = std::max(small, wanted - wanted % small);
  calibrated_.insert(member);
  const Tasks tasks{{0, {0, small}}, {1, {0, large}}, {2, {0, small}}};
  expect(member, std::nullopt, tasks);
  run_.out.send(worker_node(member), protocol::Calibrate{tasks, run_.progress.rule()});
  run_.out.log(core::Level::Info, cat("worker ", member, " warms up while the others train"));
  if (run_.stats_of(member).state != Metrics::State::Idle)
    run_.metrics.set_state(member, Metrics::State::CatchingUp);
}

void DryRuns::order(WorkerId member, protocol::Audit audit) {
  expect(member, audit.number, audit.tasks);
  run_.out.send(worker_node(member),
                protocol::BackgroundAudit{std::move(audit), run_.progress.rule()});
}

// A plain loop spends one iteration on each task, so it is aligned that many steps later. Under a
// framework, dry runs add no iterations, so the worker can join after the next step.
void DryRuns::expect(WorkerId member, std::optional<std::uint64_t> audit, const Tasks& tasks) {
  const std::uint64_t step = run_.roster.at(member).report->position.step;
  Order& last = orders_[member];
  const std::uint64_t windows = job_.script.auditing.can_add_dry_runs ? 1 : tasks.size();
  last = {audit, tasks, run_.out.now(), step,
          (last.own_step == step ? last.aligned_step : step) + windows};
}

std::optional<std::uint64_t> DryRuns::close(WorkerId worker, std::optional<std::uint64_t> audit,
                                            std::uint32_t task) {
  if (!orders_.contains(worker) || orders_[worker].audit != audit) return std::nullopt;
  Tasks& open = orders_[worker].open;
  const auto found = std::ranges::find(open, task, &protocol::Audit::Task::index);
  if (found == open.end()) return std::nullopt;
  const std::uint64_t positions = found->range.count;
  open.erase(found);
  return positions;
}

void DryRuns::take(WorkerId worker, const protocol::Sketch& sketch) {
  close(worker, sketch.audit, sketch.task);
}

void DryRuns::take(WorkerId worker, const protocol::Calibrated& pass) {
  if (const auto positions = close(worker, std::nullopt, pass.task))
    run_.step_times.observe(worker, *positions, pass);
}

void DryRuns::forget(WorkerId worker) {
  orders_.erase(worker);
  calibrated_.erase(worker);
}

bool DryRuns::cancel(std::uint64_t step) {
  return std::erase_if(orders_, [&](const auto& entry) { return is_busy(entry.first, step); }) > 0;
}

bool DryRuns::is_busy(WorkerId worker, std::uint64_t step) const {
  if (!orders_.contains(worker) || job_.plan.shares.contains(worker)) return false;
  if (worker == run_.roster.main()) return false;  // It has succeeded a lost main worker.
  const Order& order = orders_.at(worker);
  return (!order.open.empty() || step < order.aligned_step) &&
         run_.out.now() < order.sent + 2 * kMaxStall;  // A compiler may be very slow.
}

bool DryRuns::is_aligned(WorkerId worker, std::uint64_t step) const {
  return !job_.script.auditing.can_add_dry_runs && orders_.contains(worker) &&
         orders_.at(worker).aligned_step == step;
}

bool DryRuns::needs_barriers(std::uint64_t step) const {
  return std::ranges::any_of(orders_,
                             [&](const auto& entry) { return entry.second.aligned_step >= step; });
}

// Returns true while the barrier should wait for a worker's dry runs. By default it waits only if
// steps are shorter than the grace period. With longer steps, an equally fast machine would have
// finished already.
bool DryRuns::holds_barrier(std::uint64_t step) const {
  constexpr Duration kWaitIfWanted = std::chrono::seconds(10);
  const auto timeout = [&](WorkerId worker) -> Duration {
    if (!run_.options.takes_over || run_.findings.must_wait()) return kMaxStall;
    if (job_.planner_input.user.wants_all_workers()) return kWaitIfWanted;
    // A worker that was late in its audit has had its wait.
    if (job_.script.auditing.can_add_dry_runs || run_.stats_of(worker).late.stalls > 0) return {};
    return from_seconds(kGraceSeconds - job_.plan.step_seconds);
  };
  return std::ranges::any_of(orders_, [&](const auto& entry) {
    const auto& [worker, order] = entry;
    const Member& member = run_.roster.at(worker);
    if (order.aligned_step != step || run_.out.now() >= order.sent + timeout(worker)) return false;
    return member.is_available() &&
           (is_busy(worker, step) || member.report->epoch + 1 < run_.progress.loop().epoch);
  });
}

}  // namespace paceline::lockstep
