#include "paceline/lockstep/coordinator/recovery/repairs.h"

#include <algorithm>
#include <string>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::lockstep {
namespace {

constexpr int kIntervalOverCheck = 20;  // Checks for divergence take at most 5% of the time.

}  // namespace

Repairs::Needs Repairs::take(const ClosedRound& closed, bool audit_explains_drift) {
  if (audit_explains_drift && undo_stray_update(closed)) return {.audit_ruling = true};
  const DriftCheck::Comparison& comparison = closed.comparison;
  if (comparison.corrupt) {
    members_.invalidate_replica(*comparison.corrupt, Health::Corrupt);
    run_.guard.record_strike(*comparison.corrupt, core::AlertKind::Drift,
                             "has corrupted its own weights after an exchange. It gets a copy from "
                             "a healthy worker, and no corrupt values have reached the others");
  }
  Needs needs;
  if (comparison.has_own_gradients) needs.rule = keep_steps_whole();
  if (!comparison.drift.empty()) needs.barrier = repair(comparison.drift);
  // The script may have skipped that update, so only the whole model shows whether it has diverged.
  Snapshots& snapshots = replication_.snapshots;
  if (!closed.is_finite && !comparison.corrupt && !job_.plan.shares.empty() &&
      !snapshots.is_fetching() && snapshots.is_cheap(kIntervalOverCheck)) {
    snapshots.fetch(replication_.transfers.nearest());
  }
  return needs;
}

// An auditor's script has seen only a part, and may have changed its weights by that part. The
// reference worker has made the step of the script alone, so its copy undoes all harm.
bool Repairs::undo_stray_update(const ClosedRound& closed) {
  const DriftCheck::Comparison& comparison = closed.comparison;
  const auto is_stray = [](const auto& entry) { return !entry.second.is_rounding(); };
  if (!comparison.corrupt && !comparison.has_unequal_norms &&
      std::ranges::none_of(comparison.drift, is_stray))
    return false;
  if (!closed.reference || comparison.corrupt == closed.reference ||
      !closed.parts.contains(*closed.reference))
    return false;
  for (const auto& [worker, positions] : closed.parts) {
    if (worker != closed.reference && run_.roster.find(worker))
      members_.invalidate_replica(worker, Health::Drifted);
  }
  return true;
}

// One bad machine may have corrupted only its own weights. So the barrier first tries the replicas
// of the other workers that train.
void Repairs::discard_replica(WorkerId worker, const Error& why) {
  run_.out.log(core::Level::Info, cat("the weights of worker ", worker, " are not finite"));
  members_.worsen(worker, Health::Diverged);
  const bool is_another_left = std::ranges::any_of(run_.roster.present(), [&](WorkerId other) {
    const Member& member = run_.roster.at(other);
    if (job_.plan.shares.contains(other)) return member.health != Health::Diverged;
    return member.has_replica() && member.report->position.step >= run_.progress.step();
  });
  if (is_another_left || run_.progress.failure()) return;
  std::string text = cat(to_string(why),
                         ". If the script also diverges alone, start a new run with a lower "
                         "learning rate: --resume keeps the old learning rate");
  if (run_.liveness.ranks() > 1 && job_.script.checked_batch > 0)
    text += ". If its loss is undefined on a part of a batch, add --split-batches off";
  run_.progress.fail(text);
  run_.metrics.add_difference({"divergence", "the weights are not finite"});
}

// Stops splitting steps, because the script changes its gradients after backward(). Parts of whole
// micro-batches would not be enough: a script may divide by the tokens that it has seen itself.
std::optional<protocol::Finding> Repairs::keep_steps_whole() {
  using enum protocol::Finding::Effect;
  run_.findings.take(
      {Difference, "own_gradients",
       "the script changes its gradients after backward(), and the workers' optimizers "
       "have got different ones. Scale the loss instead"});
  if (job_.planner_input.user.must_split || job_.plan.shares.empty()) return std::nullopt;
  const WorkerId first = job_.plan.shares.begin()->first;
  for (const auto& [worker, share] : job_.plan.shares) {
    if (worker != first && run_.roster.find(worker))
      members_.invalidate_replica(worker, Health::Drifted);
  }
  return {
      {Multiple, "own_gradients", "each step stays whole from now on", job_.script.global_batch}};
}

bool Repairs::repair(const std::map<WorkerId, Drift>& drifts) {
  double price = 0;  // The slow link may be that of the source.
  for (const auto& [worker, share] : job_.plan.shares)
    price = std::max(price, replication_.copy_seconds(worker));
  price *= static_cast<double>(drifts.size());
  const Duration elapsed = run_.out.real_time() - std::max(repaired_at_, run_.progress.started());
  bool needs_copy = false;
  for (const auto& [worker, drift] : drifts) {
    std::string text = cat("the weights of ", name_of(run_.stats, worker),
                           " differ from the others by ", fixed(100 * drift.distance, 4), "%");
    if (!drift.is_severe())
      run_.metrics.add_difference({drift.is_rounding() ? "rounding" : "drift", text});
    if (!run_.roster.find(worker) || !drift.needs_copy(price, to_seconds(elapsed))) continue;
    members_.invalidate_replica(worker, Health::Drifted);
    needs_copy = true;
    repaired_at_ = run_.out.real_time();
    text += ", so it gets a copy of theirs";
    if (!drift.is_severe()) {
      run_.out.log(core::Level::Info, text);
      continue;
    }
    core::raise_alert(
        run_.metrics.for_alerts(), run_.out, core::AlertKind::Drift, worker, text,
        "If the script changes its weights or gradients at random, pass --split-batches off");
  }
  return needs_copy;
}

}  // namespace paceline::lockstep
