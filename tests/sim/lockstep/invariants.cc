#include "tests/sim/lockstep/invariants.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::sim::lockstep {
namespace {

// Rounded gradients leave each step complete.
bool differs(const core::LockstepStats& stats) {
  return std::ranges::any_of(stats.differences, [](const core::Difference& difference) {
    return difference.kind != "bfloat16";
  });
}

// The first host may have no worker, and outlive all others.
bool loses_all_workers(const TestScenario& cluster) {
  for (Site site = 0; site < cluster.hosts.size(); ++site) {
    const auto ends_it = [&](const HostFault& fault) {
      using enum HostFault::Kind;
      return fault.site == site && fault.kind != Pause && fault.kind != Save &&
             fault.kind != Reboot;
    };
    if (cluster.hosts[site].workers > 0 && std::ranges::none_of(cluster.host_faults, ends_it))
      return false;
  }
  return !cluster.hosts.empty() && cluster.hosts.front().workers == 0;
}

}  // namespace

Invariants::Invariants(const Setup& setup)
    : setup_(setup),
      judge_(setup.program, may_drop_pushes() || has_faults()),
      may_fail_(setup.cluster.may_fail) {}

bool Invariants::has_faults() const { return !setup_.cluster.faults.empty() || !loses_nobody(); }

bool Invariants::loses_nobody() const {
  const TestScenario& cluster = setup_.cluster;
  return !setup_.program.hang && cluster.cuts.empty() && cluster.host_cuts.empty() &&
         cluster.host_faults.empty() && std::ranges::all_of(cluster.faults, [](const Fault& fault) {
           return fault.kind == Fault::Kind::Stop;
         });
}

std::string Invariants::see(const protocol::Assign& assign) {
  judge_.see(assign);
  is_lossy_ |= paceline::lockstep::merges(assign.mode);
  const bool wants_merges = setup_.run.merges;
  if (is_lossy_ && !wants_merges) return "invariant 14: the run merges, and the user has not asked";
  if (wants_merges && paceline::lockstep::exchanges_gradients(assign.mode))
    return "invariant 14: the user has asked for merges, and the run exchanges gradients";
  const std::uint64_t global_batch = setup_.program.global_batch;
  paceline::lockstep::Ranges left_out{{assign.step * global_batch, assign.steps * global_batch}};
  for (const protocol::Range& range : assign.covers) paceline::lockstep::remove(left_out, range);
  // A suspect's samples displace others in a loop that gets no extra steps.
  if (setup_.program.may_count && may_drop_pushes()) return {};
  if (assign.is_extra || paceline::lockstep::count_of(left_out) == 0) return {};
  return cat("invariant 6: round ", assign.round, " leaves out a part of its batches");
}

// A second exchange follows an update, and a skipped step is over before the others know of it.
bool Invariants::is_repeatable() const {
  return !is_lossy_ && setup_.program.exchanges == 1 && !setup_.program.skips_alone;
}

std::string Invariants::see_step(const protocol::Position& position) {
  max_trained_ = std::max(max_trained_, paceline::lockstep::count_of(position.trained));
  if (position.is_exact || !must_be_exact()) return {};
  return cat("invariant 14: a replica is not exact at step ", position.step);
}

std::string Invariants::see_main_loop(std::uint64_t own_step, std::uint64_t run_step) const {
  const Program& program = setup_.program;
  if (run_step == own_step || (run_step < own_step && !program.may_count)) return {};
  // Workers that merge are at different steps, and a broken round ends at that of the best replica.
  if (is_lossy_ && (has_faults() || may_drop_pushes() || program.fails)) return {};
  // The run goes back if the main worker has spoilt its own weights.
  if (run_step < own_step && program.garbage && program.garbage->is_after_exchange) return {};
  return cat("invariant 22: the main loop is at step ", own_step, ", and the run at ", run_step);
}

// After a fault the run may go back and train an epoch again.
std::string Invariants::see_epoch(std::uint64_t epoch, const Model& model) {
  if (has_faults()) return {};
  if (Judge::is_garbage(model.values))
    return "invariant 12: a script ends an epoch with corrupt weights";
  if (returns_.try_emplace(epoch, model.values).first->second == model.values) return {};
  return cat("invariant 13: two scripts end epoch ", epoch, " with other weights");
}

std::string Invariants::see_save(const core::Save& save, std::uint64_t id,
                                 protocol::Position& position) {
  const Program& program = setup_.program;
  const auto replica =
      paceline::lockstep::from_checkpoint(save.checkpoint, {.tensors = judge_.tensors(),
                                                            .global_batch = program.global_batch,
                                                            .epoch_steps = program.epoch_steps});
  if (!replica) return cat("a checkpoint cannot be read: ", to_string(replica.error()));
  position = replica->position;
  position.weights = id;
  // A script may give its replica, or end, just after it has skipped a step that the others make.
  const std::string wrong = judge_.check(floats(replica->model), position);
  if (!wrong.empty() && !program.skips_alone) return cat(wrong, " (checkpoint)");
  const bool is_last = save.when != core::Save::When::Running;
  return is_last && Judge::is_garbage(floats(replica->model))
             ? "invariant 12: the run saves corrupt weights"
             : "";
}

std::string Invariants::check_end(const Outcome& outcome, core::StopCause cause) const {
  if (std::string wrong = check_alerts(outcome); !wrong.empty()) return wrong;
  if (std::string wrong = outcome.saved ? check_verdict(outcome) : ""; !wrong.empty()) return wrong;
  const std::uint64_t trained =
      outcome.saved ? paceline::lockstep::count_of(outcome.saved->trained) : 0;
  if (trained < max_trained_ && !excuses_lost_training(outcome))
    return cat("invariant 10: the run saves ", trained, " of ", max_trained_, " trained positions");
  const auto exit_code = static_cast<ExitCode>(outcome.exit_code);
  if (exit_code == ExitCode::Ok) return check_complete(outcome);
  if (exit_code == ExitCode::Interrupted) return {};  // Ctrl+C is not a failure.
  return excuses_failure(cause, trained) ? "" : cat("invariant 5: the run fails: ", outcome.why);
}

std::string Invariants::check_verdict(const Outcome& outcome) const {
  const Program& program = setup_.program;
  const core::LockstepStats& stats = *outcome.stats.lockstep;
  // After a fault of a host, the statistics and the checkpoint may have different coordinators.
  const bool has_one_leader =
      setup_.cluster.host_faults.empty() && setup_.cluster.host_cuts.empty();
  if (!differs(stats))
    return outcome.saved->is_exact || !has_one_leader
               ? ""
               : "invariant 14: the run hides an incomplete step";
  // A step that has lost a corrupt part is a true difference. A loop that may count repeats no
  // step, so any stall or fault can leave one incomplete.
  const bool is_calm =
      stats.stalls.empty() && !has_faults() && !may_drop_pushes() && !program.fails;
  const bool is_exact = is_repeatable() && !program.garbage && (is_calm || !program.may_count);
  return is_exact ? "invariant 14: the run does not call itself exact" : "";
}

// A worker that skips a step alone really drifts away from the others, so the run may say so.
std::string Invariants::check_alerts(const Outcome& outcome) const {
  const Program& program = setup_.program;
  for (const core::Alert& alert : outcome.stats.alerts) {
    const bool is_guilty = program.garbage && program.garbage->worker == alert.worker.value;
    const bool blames = alert.kind == core::AlertKind::Outlier ||
                        (alert.kind == core::AlertKind::Drift && !program.skips_alone);
    // Nobody checks a spike in the last step of a loop that gets no extra step.
    const bool is_unchecked = program.may_count && outcome.stats.lockstep->backlog > 0;
    if (blames && !is_guilty && !is_unchecked)
      return cat("invariant 12: a false alarm: ", alert.text);
  }
  const bool only_stalls =
      !has_faults() && !may_drop_pushes() && !program.fails && !program.skips_alone;
  if (only_stalls && !(outcome.stats.failures.empty() && outcome.stats.alerts.empty()))
    return "invariant 12: a run without faults has a failure or an alert";
  return {};
}

std::string Invariants::check_complete(const Outcome& outcome) const {
  const Program& program = setup_.program;
  // Such a script may have counted steps that are lost.
  if (ends_without_notice() && outcome.saved && !loses_nothing()) return {};
  std::uint64_t steps = program.main_stops_at > 0 ? program.main_stops_at : program.steps;
  if (program.breaks_after > 0) {
    steps = (program.steps - 1) / program.epoch_steps * program.breaks_after + 1;
  }
  const protocol::Position saved = outcome.saved.value_or(protocol::Position{});
  const std::uint64_t trained = paceline::lockstep::count_of(saved.trained);
  // A loop that may count gets no extra step for its last backlog, and the verdict must say so.
  const bool may_lack =
      ends_without_notice() || (program.may_count && differs(*outcome.stats.lockstep));
  if (saved.step >= steps && (may_lack || trained == steps * program.global_batch)) return {};
  return cat("invariant 10: a complete run saves step ", saved.step, " with ", trained,
             " positions");
}

// ---- exemptions ----

// The run cannot foresee the end of such a script, so nobody trains the backlog.
bool Invariants::ends_without_notice() const {
  const Program& program = setup_.program;
  return program.breaks_after > 0 || (program.epoch_steps == 0 && !program.names_last_step);
}

bool Invariants::excuses_lost_training(const Outcome& outcome) const {
  // A fault may destroy the best replica, and the guard may undo its steps.
  if (!loses_nothing()) return true;
  // A worker that skips a step alone counts that step, although the others may never make it.
  if (setup_.program.skips_alone) return true;
  // The script may end before a straggler has merged its local steps. The run must then say so.
  const auto& stats = outcome.stats.lockstep;
  return ends_without_notice() && stats && !stats->stalls.empty() &&
         std::ranges::count(stats->differences, paceline::lockstep::kLostChange,
                            &core::Difference::kind) > 0;
}

bool Invariants::excuses_failure(core::StopCause cause, std::uint64_t saved_positions) const {
  // The faults may hit every able worker, or HostChecker::may_end_early() holds.
  if (may_fail_) return true;
  switch (cause) {
    case core::StopCause::Requested:
      // An exception in the script fails the run, as it would without Paceline.
      return has_failed_;
    case core::StopCause::NoWorkerLeft:
      // Nobody can train after the faults have taken every host with a worker.
      return loses_all_workers(setup_.cluster);
    case core::StopCause::PhaseLost:
      // A script that starts again after a fault lacks the results of its earlier phases.
      return has_faults();
    case core::StopCause::ResultLost:
      // Faults have taken all copies of the last model. To train those steps again, the run would
      // have to repeat a main script that is over.
      return saved_positions < killed_result_ ||
             (!setup_.cluster.host_faults.empty() && saved_positions < max_trained_);
    case core::StopCause::Other:
      break;
  }
  return false;
}

}  // namespace paceline::sim::lockstep
