#pragma once

#include "paceline/core/options.h"
#include "paceline/core/outbox.h"
#include "paceline/lockstep/planner/planner_input.h"

namespace paceline::lockstep {

// Records what the run has done, for the dashboard, the summary and the next coordinator. The other
// parts name an event, and this class knows which metrics it changes. If each part wrote those
// metrics itself, each would need the right to change the run.
class Metrics {
 public:
  using State = core::WorkerStats::State;

  Metrics(const core::RunHistory& history,
          core::Outbox& out);  // It goes on from the history's totals.

  const core::RunStats& stats() const { return stats_; }
  // The detectors that both engines share append their own alerts (core/alerts.h).
  core::RunStats& for_alerts() { return stats_; }

  // ---- the run
  void begin_phase(const protocol::Enroll& script);
  void end_phase();
  void set_time(Time now) { stats_.now = now; }
  void begin_training(Time started, Time advanced, std::uint64_t earlier_batches);
  void set_position(std::uint64_t step, std::uint64_t batches);
  void set_backlog(std::uint64_t positions) { stats_.lockstep->backlog = positions; }
  void count_lost(std::uint64_t batches) { stats_.samples.again.worker += batches; }
  void set_repeats(std::uint64_t steps) { stats_.lockstep->repeated_steps = steps; }
  void set_times(const core::RunTimes& times, std::optional<double> speedup);
  void set_mode(protocol::Mode mode) { stats_.lockstep->mode = mode; }
  void set_phase(core::Phase phase, std::string failure = {});
  void set_plan(const Plan& plan, std::span<const Candidate> candidates);
  void set_reason(std::string reason) { stats_.lockstep->reason = std::move(reason); }
  void set_local_steps(std::uint64_t steps) { stats_.local_steps = steps; }
  void set_saved_step(std::uint64_t step) { stats_.model.saved = step; }
  void count_checkpoint(const core::Saved& saved, bool is_final);
  void set_newest_checkpoint(std::uint64_t step) { stats_.checkpoints.newest = {step, step}; }
  void await_checkpoint(std::optional<std::uint64_t> beyond) {
    stats_.checkpoints.awaits_beyond.reset();
    if (beyond) stats_.checkpoints.awaits_beyond = {*beyond, *beyond};
  }
  void write_line();  // Adds a line to metrics.jsonl.

  // ---- the verdict
  void set_rule(protocol::PartRule rule) { stats_.lockstep->rule = rule; }
  void set_shared(protocol::Range steps) { stats_.lockstep->audits.shared = steps; }
  void note_sliced() { stats_.lockstep->has_sliced = true; }
  void set_warning(std::string warning) { stats_.lockstep->audits.warning = std::move(warning); }
  void count_audit(protocol::AuditResult audit_result, const std::string& warning, double limit);
  void add_unchecked(core::Difference why) {
    core::add_reason(stats_.lockstep->unchecked, std::move(why));
  }
  void add_difference(core::Difference why) {
    core::add_reason(stats_.lockstep->differences, std::move(why));
  }
  void drop_differences(const auto& is_over) {
    std::erase_if(stats_.lockstep->differences, is_over);
  }

  // ---- exchanges
  void count_push(WorkerId worker, std::uint64_t bytes);
  void count_pull(std::uint64_t bytes) { stats_.bytes.pulled += bytes; }
  void count_commit(std::uint32_t workers) { stats_.pushes.applied += workers; }
  void count_collective() { ++stats_.lockstep->collective_exchanges; }

  // ---- workers
  void resize(std::size_t ranks) { stats_.workers.resize(ranks); }
  void set_state(WorkerId worker, State state) { of(worker).state = state; }
  void set_link(WorkerId worker, const Link& link) {
    of(worker).link = {link.round_trip, 1 / link.seconds_per_byte};
  }
  void clear_share(WorkerId worker) { of(worker).share = 0; }
  void clear_memory_limit(WorkerId worker) { of(worker).limit = 0; }
  void count_round(WorkerId worker, std::uint64_t steps, double step_seconds,
                   std::span<const protocol::Part> parts);
  void count_wait(WorkerId worker, Duration waited, std::size_t stood_in_for = 0);
  void begin_stall(const core::Stall& stall);
  void end_stall(WorkerId worker, Duration away);
  void count_replayed_step(WorkerId worker) { ++of(worker).late.replayed_steps; }
  void count_state_transfer(WorkerId worker) { ++of(worker).late.copies; }
  void count_failure(core::Failure failure);
  bool explain_failure(
      const core::ProcessDied& died);  // Returns false if the death is a new failure.

 private:
  core::WorkerStats& of(WorkerId worker) { return stats_.workers[worker.value]; }

  core::RunStats stats_;
  core::Outbox& out_;
};

}  // namespace paceline::lockstep
