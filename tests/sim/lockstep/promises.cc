#include "tests/sim/lockstep/promises.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::sim::lockstep {
namespace {

// The first host may have no worker, and outlive all others.
bool loses_all_workers(const TestScenario& cluster) {
  for (Site site = 0; site < cluster.hosts.size(); ++site) {
    const auto ends_it = [&](const HostFault& fault) {
      using enum HostFault::Kind;
      return fault.site == site && fault.kind != Pause && fault.kind != Save;
    };
    if (cluster.hosts[site].workers > 0 && std::ranges::none_of(cluster.host_faults, ends_it))
      return false;
  }
  return !cluster.hosts.empty() && cluster.hosts.front().workers == 0;
}

}  // namespace

Promises::Promises(const Setup& setup)
    : setup_(setup),
      judge_(setup.program, may_drop_pushes() || has_faults()),
      may_fail_(setup.cluster.may_fail) {}

bool Promises::has_faults() const { return !setup_.cluster.faults.empty() || !loses_nobody(); }

bool Promises::loses_nobody() const {
  const TestScenario& cluster = setup_.cluster;
  return !setup_.program.hang && cluster.cuts.empty() && cluster.host_cuts.empty() &&
         cluster.host_faults.empty() && std::ranges::all_of(cluster.faults, [](const Fault& fault) {
           return fault.kind == Fault::Kind::Stop;
         });
}

std::string Promises::see(const protocol::Assign& assign) {
  judge_.see(assign);
  is_lossy_ |= core::lockstep::merges(assign.mode);
  has_whole_batches_ = has_whole_batches_ || assign.mode == protocol::Mode::Whole;
  const std::uint64_t units = setup_.program.units;
  core::lockstep::Ranges left_out{{assign.step * units, assign.steps * units}};
  for (const protocol::Range& range : assign.covers) core::lockstep::remove(left_out, range);
  if (assign.is_extra || core::lockstep::count_of(left_out) == 0) return {};
  return cat("promise 6: round ", assign.round, " leaves out a part of its batches");
}

// A second exchange follows an update, and a skipped step is over before the others know of it.
bool Promises::must_be_exact() const {
  return !is_lossy_ && setup_.program.exchanges == 1 && !setup_.program.skips_alone;
}

std::string Promises::see_step(const protocol::Position& position) {
  most_trained_ = std::max(most_trained_, core::lockstep::count_of(position.trained));
  if (position.is_exact || !must_be_exact()) return {};
  return cat("promise 14: a replica is not exact at step ", position.step);
}

// After a fault the run may go back and train an epoch again.
std::string Promises::see_epoch(std::uint64_t epoch, const Model& model) {
  if (has_faults()) return {};
  if (Judge::is_garbage(model.values)) return "promise 12: a script ends an epoch with garbage";
  if (returns_.try_emplace(epoch, model.values).first->second == model.values) return {};
  return cat("promise 13: two scripts end epoch ", epoch, " with other weights");
}

std::string Promises::see_save(const core::Save& save, std::uint64_t id,
                               protocol::Position& position) {
  const Program& program = setup_.program;
  const auto replica = core::lockstep::from_checkpoint(
      save.checkpoint,
      {.tensors = judge_.tensors(), .units = program.units, .epoch_steps = program.epoch_steps});
  if (!replica) return cat("a checkpoint cannot be read: ", to_string(replica.error()));
  position = replica->position;
  position.weights = id;
  // A script may give its replica, or end, just after it has skipped a step that the others make.
  const std::string wrong = judge_.check(floats(replica->model), position);
  if (!wrong.empty() && !program.skips_alone) return cat(wrong, " (checkpoint)");
  const bool is_last = save.when != core::Save::When::Running;
  return is_last && Judge::is_garbage(floats(replica->model)) ? "promise 12: the run saves garbage"
                                                              : "";
}

std::string Promises::check_end(const Outcome& outcome) const {
  const Program& program = setup_.program;
  const auto exit_code = static_cast<ExitCode>(outcome.exit_code);
  const protocol::Position saved = outcome.saved.value_or(protocol::Position{});
  const std::uint64_t trained = core::lockstep::count_of(saved.trained);
  for (const core::Alert& alert : outcome.stats.alerts) {
    const bool is_guilty = program.garbage && program.garbage->worker == alert.worker.value;
    const bool blames = alert.kind == core::AlertKind::Outlier ||
                        (alert.kind == core::AlertKind::Drift && !program.skips_alone);
    if (blames && !is_guilty) return cat("promise 12: a false alarm: ", alert.text);
  }
  if (outcome.saved && must_be_exact() && !program.garbage &&
      !outcome.stats.split->differences.empty())
    return "promise 14: the run does not call itself exact";
  const bool only_stalls =
      !has_faults() && !may_drop_pushes() && !program.fails && !program.skips_alone;
  if (only_stalls && !(outcome.stats.failures.empty() && outcome.stats.alerts.empty()))
    return "promise 12: a run without faults has a failure or an alert";
  const bool loses_nothing = loses_nobody() && !may_drop_pushes();
  // Nobody can train the backlog when a script ends without notice.
  const bool ends_early =
      program.breaks_after > 0 || (program.epoch_steps == 0 && !program.names_last_step);
  // That includes the local steps of a straggler. The run must then say so.
  const bool admits_loss = ends_early && outcome.stats.split &&
                           !outcome.stats.split->stalls.empty() &&
                           std::ranges::count(outcome.stats.split->differences, "lost_change",
                                              &core::Difference::kind) > 0;
  if (loses_nothing && trained < most_trained_ && !program.skips_alone && !admits_loss) {
    return cat("promise 10: the run saves ", trained, " of ", most_trained_, " trained positions");
  }
  if (exit_code == ExitCode::Interrupted) return {};
  if (has_failed_ && outcome.why.find("the script has failed") != std::string::npos) return {};
  if (exit_code != ExitCode::Ok) {
    const std::string& why = outcome.why;
    // To train those steps again, the run would have to repeat a main script that is over.
    const std::uint64_t lost = setup_.cluster.host_faults.empty()
                                   ? killed_result_
                                   : std::max(killed_result_, most_trained_);
    const bool has_no_copy = why.ends_with("lost before they gave it") && trained < lost;
    if (has_faults() && why.find("the script's current phase") != std::string::npos) return {};
    if (why.starts_with("no worker is left") && loses_all_workers(setup_.cluster)) return {};
    const bool may_fail =
        may_fail_ || has_no_copy || (ends_early && has_whole_batches_ && !loses_nothing);
    return may_fail ? "" : cat("promise 5: the run fails: ", outcome.why);
  }
  // Such a script may have counted steps that are lost, or that belong to other workers.
  if (ends_early && outcome.saved && (has_whole_batches_ || !loses_nothing)) return {};
  std::uint64_t steps = program.main_stops_at > 0 ? program.main_stops_at : program.steps;
  if (program.breaks_after > 0) {
    steps = (program.steps - 1) / program.epoch_steps * program.breaks_after + 1;
  }
  if (saved.step >= steps && (ends_early || trained == steps * program.units)) return {};
  return cat("promise 10: a complete run saves step ", saved.step, " with ", trained, " positions");
}

}  // namespace paceline::sim::lockstep
