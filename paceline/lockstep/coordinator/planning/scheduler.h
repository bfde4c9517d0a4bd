#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/lockstep/coordinator/barrier/decide.h"
#include "paceline/lockstep/coordinator/planning/audits.h"
#include "paceline/lockstep/coordinator/planning/dry_runs.h"
#include "paceline/lockstep/coordinator/planning/speedup_estimator.h"
#include "paceline/lockstep/coordinator/rounds/rounds.h"

namespace paceline::lockstep {

// Keeps the plan. Speeds and links change during a run, so a plan from the start would soon make
// fast workers wait. The scheduler tells the planner what the run has measured, and assigns round
// after round. New shares apply from the next round. Another mode or a further worker needs equal
// replicas, so the scheduler then lets the rounds run out for a barrier.
//
// Each plan takes the same way (planner/activity.h has the types):
//
//   next_plan()        asks the planner
//   next_activity()    chooses what the rounds are for
//   adapt()            fits the plan to that activity
//   adopt()            makes both the current ones
//
// Invariants: (1) while rounds are open, the plan keeps its mode, and gains no worker; (2) the main
// worker is in the plan of each step, unless it is lost (ADR 36).
class Scheduler {
 public:
  Scheduler(RunState& run, Job& job, Replication& replication, Membership& members, Rounds& rounds,
            const Stragglers& stragglers)
      : run_(run),
        job_(job),
        replication_(replication),
        members_(members),
        rounds_(rounds),
        stragglers_(stragglers) {}

  const Audits& audits() const { return audits_; }
  const DryRuns& dry_runs() const { return dry_runs_; }
  SpeedupEstimator& speedup_estimator() { return speedup_estimator_; }

  void take(WorkerId worker, const protocol::Finding& finding);
  void take(WorkerId worker, const protocol::Probe& answer);
  void take(WorkerId worker, const protocol::Sketch& sketch) {
    audits_.take(worker, sketch);
    dry_runs_.take(worker, sketch);
  }
  void take(WorkerId worker, const protocol::Calibrated& pass) { dry_runs_.take(worker, pass); }
  void take_stray_update() { apply(audits_.take_stray_update()); }
  void review_audit() { apply(audits_.review()); }
  void learn(const ClosedRound& closed);
  void renew_trials();  // Call it on each tick.

  void note_newcomer() { gain_check_.forget_losses(); }
  void drop(WorkerId worker);  // The worker loses its rounds.
  void remove(WorkerId member, std::optional<core::Failure> failure);
  void expel(WorkerId member, core::FailureCause cause, const protocol::Expelled& message);
  void remove_dropped();  // from the plan

  // Assigns further rounds, with steps before `until`.
  void continue_rounds(std::uint64_t until);

  // ---- at a barrier
  // Returns null while a dry run or the main worker holds the barrier.
  std::optional<Proposal> propose(const BestReplica& best);
  void adopt(Activity activity, Plan plan, std::span<const Candidate> candidates);
  void adopt_broadcast(const Proposal& proposal, const BestReplica& best);
  void restart_with(std::optional<WorkerId> worker);  // The plan has at most this worker.
  void begin_rounds(const protocol::Position& position, std::uint64_t until);

 private:
  void apply(const std::vector<protocol::Finding>& findings);
  void apply_rule();
  void check_gain(const ClosedRound& closed, std::span<const Candidate> workers);
  void note_change(const Plan& before, std::size_t candidates);
  void blame_links(const Plan& plan);
  void review_busy_links(std::span<const Candidate> workers);
  void review_idle_links();
  std::vector<Candidate> candidates(const BestReplica* best = nullptr);
  std::vector<Candidate> trainers();
  void calibrate_newcomers();
  bool may_be_planned(const Candidate& worker, std::span<const Candidate> all) const;
  bool audit_keeps_plan(std::span<const Candidate> candidates, std::uint64_t step) const;
  bool is_plan_present(std::span<const Candidate> candidates) const;
  std::optional<Plan> best_plan(std::span<const Candidate> candidates, const Plan& current) const;
  std::optional<Plan> next_plan(std::span<const Candidate> candidates, std::uint64_t step);
  Plan with_main(Plan plan) const;
  Needs needs_between_barriers() const;
  Needs needs_at_barrier(const Plan& plan, const BestReplica& best,
                         std::span<const Candidate> all) const;
  Plan adapt(Plan plan, Activity activity) const;
  void order_background_audit(std::uint64_t step);
  bool can_broadcast(const Plan& plan, const BestReplica& best,
                     std::span<const Candidate> all) const;
  bool awaits_first_steps(std::span<const Candidate> all) const;
  void plan_again(std::span<const Candidate> all);
  bool can_continue();
  bool has_pending_recovery() const;
  void assign(std::uint64_t until);
  void inform_user(std::span<const Candidate> candidates);
  void explain_plan(std::span<const Candidate> candidates);
  void note_slow_main(std::span<const Candidate> candidates);
  bool needs_sharing_hint(std::span<const Candidate> candidates) const;

  RunState& run_;
  Job& job_;
  Plan& plan_ = job_.plan;
  PlannerInput& planner_input_ = job_.planner_input;
  Replication& replication_;
  Membership& members_;
  Rounds& rounds_;
  const Stragglers& stragglers_;
  Audits audits_{run_, job_};
  DryRuns dry_runs_{run_, job_};
  GainCheck gain_check_;
  SpeedupEstimator speedup_estimator_{run_};
  Time chosen_at_{};
  struct {
    Plan plan;
    std::size_t among = 0;  // Maximum number of candidates so far.
    std::string backend;
    bool needs_sharing_hint = false;
  } explained_;  // What the user was told.
};

}  // namespace paceline::lockstep
