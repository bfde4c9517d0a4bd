#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <span>
#include <vector>

#include "paceline/core/lockstep/audit/judge.h"
#include "paceline/core/lockstep/audit/schedule.h"
#include "paceline/core/lockstep/coordinator/run_state.h"

namespace paceline::core::lockstep {

// Shared steps are those of one machine only if the parts of a batch add up to the whole, and if
// all scripts compute alike. Nobody can tell that from a script, so the run measures it (ADR 26).
//
// An audit turns some steps of the plan into whole steps. One worker trains the batch, the others
// compute it in parts, and all apply the trainer's gradient. A run that merges has no equal weights
// to compare, and its links are too slow for gradients. So its auditors work *apart*, once, while
// the trainer makes steps alone. Later it only has whole steps, for the Speedometer.
//
// Invariants: (1) no step is shared before the first audit has ended; (2) the steps of an attempt
// follow each other, with a barrier before each.
class Audits {
 public:
  Audits(RunState& run, const Job& job);

  // ---- what the run learns
  void take(WorkerId worker, const protocol::Finding& finding);
  void take(WorkerId worker, const protocol::Sketch& sketch);
  void forget(WorkerId worker);
  void restart();  // The rule for parts has changed.
  // Call it after each round and at each barrier. The caller must follow the findings.
  std::vector<protocol::Finding> review();
  // Whether a worker may differ from the trainer only because it has computed an audit's part.
  bool explains_drift() const;
  std::vector<protocol::Finding> take_stray_update();

  // ---- rounds
  bool needs_barrier(std::uint64_t step) const;
  // Returns the plan that an open attempt needs, or null.
  std::optional<Plan> plan(std::span<const Candidate> candidates) const;
  bool is_due(const Plan& plan, std::uint64_t step) const;
  // Call it for each round of the plan. Null: the workers get their shares.
  std::optional<WholeStep> next_round(std::uint64_t step, bool is_at_barrier);
  void note_shared(std::uint64_t begin, std::uint64_t end);  // The plan has got these steps.
  bool has_shared() const { return has_shared_; }

  // ---- apart, at a barrier
  bool is_due_apart(const Plan& plan) const;
  void begin_apart(const Plan& plan, std::span<const Candidate> candidates, std::uint64_t step);
  void order_apart(std::uint64_t step);  // Sends the readings that review() has added.
  bool holds_barrier(std::uint64_t step);
  // Whether the worker's own loop has had exactly the iterations of the steps before `step`.
  bool is_level(WorkerId worker, std::uint64_t step) const {
    return !job_.script.auditing.rehearses && step == apart_.end && apart_.level.contains(worker);
  }
  bool is_busy(WorkerId worker) const { return is_apart() && attempt_->awaits(worker); }
  bool is_apart() const { return attempt_ && attempt_->team().is_apart; }
  bool cancel_apart();  // Frees the auditors for training. False: there are none.

 private:
  struct Apart {
    std::optional<WorkerId> trainer = {};
    std::set<WorkerId> level = {};  // Auditors that had missed no step before.
    Time began{};
    std::uint64_t end = 0;  // First step after those that the trainer makes meanwhile.
    std::optional<Time> deadline = {};
    bool is_over = true;  // Nobody waits for the auditors.
  };

  std::optional<Plan> lone_plan() const;
  bool can_compare() const;
  bool is_scheduled(const Plan& plan, std::uint64_t step) const;
  AuditTeam team_of(const Plan& plan, WorkerId trainer) const;
  std::optional<WorkerId> fastest(const Plan& plan) const;
  bool is_intact(std::uint64_t step) const;
  void begin(AuditTeam team, std::uint64_t step);
  std::vector<protocol::Finding> follow(Ruling ruling);

  RunState& run_;
  const Job& job_;
  const AuditStats& stats_ = run_.stats.split->audits;
  AuditSchedule schedule_{job_.script.last_step};
  AuditJudge judge_;
  std::optional<AuditAttempt> attempt_;
  protocol::Range steps_;  // The attempt's steps so far.
  Apart apart_;
  bool has_shared_ = false;
  bool is_required_ = true;  // No step with gradients may be shared before the next audit.
};

}  // namespace paceline::core::lockstep
