#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/audit/judge.h"
#include "paceline/lockstep/coordinator/planning/audit_schedule.h"
#include "paceline/lockstep/coordinator/rounds/round.h"
#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::lockstep {

// Shared steps are those of one machine only if the parts of a batch add up to the whole, and if
// all scripts compute alike. Nobody can tell that from a script, so the run measures it (ADR 26).
//
// In the steps of an audit, some workers make small audit passes (audit/attempt.h), and the others
// take over their parts. Workers that merge never have equal weights, so they cannot be compared.
// Such a run makes one background audit instead: one worker trains alone, while each auditor
// compares its own passes outside the training steps.
//
// Invariants: (1) no step is shared before the first audit has ended; (2) the steps of an attempt
// follow each other, with a barrier before each.
class Audits {
 public:
  Audits(RunState& run, const Job& job);

  // ---- what the run learns
  void take(const protocol::Finding& finding);
  void take(WorkerId worker, const protocol::Sketch& sketch);
  void forget(WorkerId worker);  // It has left the run or the plan.
  void restart() { attempt_.reset(); }
  // Call it after each round and at each barrier. The caller must apply the findings.
  std::vector<protocol::Finding> review();
  // Whether an audit pass may explain why a worker differs from the reference worker.
  bool explains_drift() const;
  std::vector<protocol::Finding> take_stray_update() { return apply(judge_.judge_stray_update()); }

  // ---- rounds
  bool needs_barrier(std::uint64_t step) const;
  double gap() const;                         // Returns PlannerInput::audit_gap.
  bool keeps_plan(std::uint64_t step) const;  // An audit needs the present plan's workers.
  bool is_due(const Plan& plan, std::uint64_t step) const;
  Needs::Audit needed_audit(const Plan& plan, std::uint64_t step) const;  // at a barrier
  // Call it before the run changes to the plan `next`. Returns true if the present plan must first
  // audit the steps that it has shared, because `next` lacks the workers for that.
  bool order_last(const Plan& next);
  // Call it for each round of the plan. Null: the workers get their usual shares.
  std::optional<AuditStep> next_round(std::uint64_t step, bool is_at_barrier);
  // Returns a step that this worker makes whole, or null if it cannot.
  std::optional<AuditStep> whole_step(WorkerId worker) const;
  void note_shared(std::uint64_t begin, std::uint64_t end);  // The plan has got these steps.
  bool has_shared() const { return schedule_.has_shared(); }

  // ---- audits in the background, at a barrier
  void begin_in_background(const Plan& plan, std::uint64_t step);
  audit::AuditOrders background_orders();
  bool is_background() const { return attempt_ && attempt_->team().is_background; }
  WorkerId reference() const { return attempt_->team().reference; }
  bool cancel_background();  // Returns false if there is no such audit.

 private:
  std::optional<WorkerId> fastest(const Plan& plan) const;  // Null if none holds a whole batch.
  bool can_compare() const;
  bool is_near_end(std::uint64_t step) const;
  bool may_be_short(std::uint64_t step) const;
  bool is_scheduled(std::uint64_t step) const;
  bool needs_whole_step(const Plan& plan) const;
  bool can_step_without(WorkerId reference, double slowdown) const;
  audit::AuditTeam team_of(const Plan& plan, WorkerId reference) const;
  AuditStep step_for(audit::AuditOrders orders, WorkerId reference, bool may_share) const;
  void begin(audit::AuditTeam team, std::uint64_t step);
  AuditStep continue_attempt(std::uint64_t step);
  std::vector<protocol::Finding> apply(audit::AuditDecision decision);

  RunState& run_;
  const Job& job_;
  const core::AuditStats& stats_ = run_.stats.lockstep->audits;
  AuditSchedule schedule_;
  audit::AuditJudge judge_;
  std::optional<audit::AuditAttempt> attempt_;
  protocol::Range steps_;  // The attempt's steps so far.
  Time began_{};
};

}  // namespace paceline::lockstep
