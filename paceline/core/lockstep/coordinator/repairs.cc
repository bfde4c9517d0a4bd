#include "paceline/core/lockstep/coordinator/repairs.h"

#include <algorithm>
#include <string>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::core::lockstep {
namespace {

constexpr int kIntervalOverCheck = 20;  // Checks for divergence take at most 5 % of the time.

}  // namespace

void Repairs::take(const ClosedRound& closed) {
  if (undo_stray_update(closed)) return;
  const DriftCheck::Verdict& verdict = closed.verdict;
  if (verdict.corrupt) {
    condemn(*verdict.corrupt, Health::Corrupt);
    run_.guard.convict(
        *verdict.corrupt, AlertKind::Drift,
        "has corrupted its own weights after an exchange. It gets a copy from a healthy "
        "worker, and no garbage has reached the others");
    rounds_.drop(*verdict.corrupt);
  }
  if (verdict.has_own_gradients) keep_steps_whole();
  if (!verdict.drift.empty()) repair(verdict.drift);
  // The script may have skipped that update, so only the whole model shows whether it has diverged.
  Snapshots& snapshots = replication_.snapshots;
  if (!closed.is_finite && !verdict.corrupt && !job_.plan.shares.empty() &&
      !snapshots.is_fetching() && snapshots.is_cheap(kIntervalOverCheck)) {
    snapshots.fetch(replication_.transfers.nearest());
  }
}

// An auditor's script has seen only a part, and may have changed its weights by that part. The
// trainer has made the step of the script alone, so its copy undoes all harm.
bool Repairs::undo_stray_update(const ClosedRound& closed) {
  const DriftCheck::Verdict& verdict = closed.verdict;
  const auto is_stray = [](const auto& entry) { return !entry.second.is_rounding(); };
  if (!verdict.has_unequal_norms && std::ranges::none_of(verdict.drift, is_stray)) return false;
  if (!closed.trainer || verdict.corrupt || !closed.parts.contains(*closed.trainer) ||
      !scheduler_.audits().explains_drift())
    return false;
  for (const auto& [worker, positions] : closed.parts) {
    if (worker != closed.trainer && run_.roster.find(worker)) condemn(worker, Health::Drifted);
  }
  scheduler_.take_stray_update();
  return true;
}

void Repairs::condemn(WorkerId worker, Health health) {
  run_.roster.worsen(worker, health);
  replication_.transfers.distrust(worker);
}

// One bad machine may have corrupted only its own weights. So the barrier first tries the replicas
// of the other workers that train.
void Repairs::discard_replica(WorkerId worker, const Error& why) {
  run_.out.log(Level::Info, cat("the weights of worker ", worker, " are not finite"));
  run_.roster.worsen(worker, Health::Diverged);
  rounds_.drain();
  const bool is_another_left = std::ranges::any_of(run_.roster.present(), [&](WorkerId other) {
    const Member& member = run_.roster.at(other);
    if (job_.plan.shares.contains(other)) return member.health != Health::Diverged;
    return member.has_replica() && member.report->position.step >= run_.progress.step();
  });
  if (is_another_left || run_.progress.failure()) return;
  std::string text =
      cat(to_string(why),
          ". If the script also diverges alone, start a new run with a lower learning "
          "rate: --resume keeps the old rate");
  if (run_.liveness.ranks() > 1 && job_.script.least < job_.script.units)
    text +=
        ". If its loss is undefined on a part of a batch, add --split-batches off, whose merges "
        "change the training";
  run_.progress.fail(text);
  run_.metrics.add_difference({"divergence", "the weights are not finite"});
}

// Whole micro-batches would not help a script that divides by its own count of tokens.
void Repairs::keep_steps_whole() {
  using enum protocol::Finding::Effect;
  run_.findings.take(
      {Difference, "own_gradients",
       "the script changes its gradients after backward(), and the workers' optimizers "
       "have got different ones. Scale the loss instead"});
  if (job_.situation.user.must_split || job_.plan.shares.empty()) return;
  const WorkerId first = job_.plan.shares.begin()->first;
  scheduler_.take(
      first, {Multiple, "own_gradients", "each step stays whole from now on", job_.script.units});
  for (const auto& [worker, share] : job_.plan.shares) {
    if (worker != first && run_.roster.find(worker)) condemn(worker, Health::Drifted);
  }
}

void Repairs::repair(const std::map<WorkerId, Drift>& drifts) {
  double price = 0;  // The slow link may be that of the source.
  for (const auto& [worker, share] : job_.plan.shares)
    price = std::max(price, replication_.copy_seconds(worker));
  price *= static_cast<double>(drifts.size());
  const Duration elapsed = run_.out.now() - std::max(repaired_at_, run_.progress.started());
  for (const auto& [worker, drift] : drifts) {
    std::string text = cat("the weights of ", name_of(run_.stats, worker),
                           " differ from the others by ", fixed(100 * drift.distance, 4), " %");
    if (!drift.is_gross()) run_.metrics.add_difference({drift.is_rounding() ? "rounding" : "drift", text});
    if (!run_.roster.find(worker) || !drift.needs_copy(price, to_seconds(elapsed))) continue;
    condemn(worker, Health::Drifted);
    rounds_.drain();
    repaired_at_ = run_.out.now();
    text += ", so it gets a copy of theirs";
    if (!drift.is_gross()) {
      run_.out.log(Level::Info, text);
      continue;
    }
    text +=
        ". If the script changes its weights or gradients at random, pass --split-batches off, "
        "whose merges change the training";
    raise_alert(run_.metrics.for_alerts(), run_.out, AlertKind::Drift, worker, text);
  }
}

// A suspect sits out while others compute its samples. The main script must run to its end, so a
// main worker that is banned sits out for good.
void Repairs::bench_suspects() {
  for (const WorkerId worker : run_.roster.present()) {
    const Member& member = run_.roster.at(worker);
    const bool is_banned = run_.guard.is_banned(worker);
    run_.roster.bench(worker, is_banned || run_.guard.suspect() == worker);
    if (member.health == Health::Corrupt && member.is_benched)
      replication_.transfers.distrust(worker);
    if (!is_banned || worker == run_.roster.main()) continue;
    scheduler_.expel(worker, FailureCause::Outlier,
                     {0, "its gradients were garbage again and again"});
  }
  if (run_.guard.suspect() && !run_.roster.can_train(run_.progress.rule())) {
    run_.guard.abandon_doubt();
    bench_suspects();
  }
}

}  // namespace paceline::core::lockstep
