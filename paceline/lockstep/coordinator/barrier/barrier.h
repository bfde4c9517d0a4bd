#pragma once

#include <cstdint>
#include <optional>
#include <set>

#include "paceline/lockstep/coordinator/planning/scheduler.h"

namespace paceline::lockstep {

// A change of the workers or the mode needs a moment at which no replica moves. Otherwise a
// newcomer would begin with weights that the others have left. The barrier is that moment: no round
// is open. It shows the run to decide(), and carries out the actions. Each input begins a new pass
// from the workers' reports, so a worker that dies halfway leaves nothing to undo.
//
// Invariant: after a barrier, all workers of the plan begin with the same weights.
class Barrier {
 public:
  Barrier(RunState& run, const Job& job, Replication& replication, Membership& members,
          Rounds& rounds, Scheduler& scheduler)
      : run_(run),
        job_(job),
        replication_(replication),
        members_(members),
        rounds_(rounds),
        scheduler_(scheduler) {}

  const ScriptEnds& ends() const { return ends_; }
  std::uint64_t sync_step() const { return sync_points_.limit(); }
  // Returns who waits for whom, if the run could go on without the awaited workers.
  std::optional<Wait> wait() const;

  void take(WorkerId worker, const protocol::Report& report);
  void advance();
  // Fetches the best replica at the run's end. Returns true if the coordinator has it, or there is
  // none. Unless the run ends with Ok, the replica has all that a resume needs.
  bool fetch_last(bool may_wait, bool is_ok);

 private:
  void update(BarrierView& view) const;
  // Carries out one action. Returns false if the barrier can do nothing more until the next input.
  bool perform(const BarrierAction& action, BarrierView& view);
  void conclude(const BarrierAction& action, const BarrierView& view);
  void accept(BarrierView& view);
  void announce_loss(const BestReplica& best);
  bool outlasts_main_script(const BestReplica& best) const;
  void restart(const std::set<WorkerId>& workers);
  void begin(const BarrierAction& action, const BarrierView& view);
  void begin_rounds(const protocol::Position& position);
  // These return false or null until the coordinator has the best replica.
  bool fetch(const BestReplica& best, Snapshots::Kind kind = Snapshots::Kind::Whole);
  const Replica* fetch_for(const BarrierAction& begin, const BestReplica& best);

  RunState& run_;
  const Job& job_;
  Replication& replication_;
  Snapshots& snapshots_ = replication_.snapshots;
  Membership& members_;
  Rounds& rounds_;
  Scheduler& scheduler_;
  SyncPoints sync_points_{run_, job_};
  ScriptEnds ends_;
  std::set<WorkerId> awaited_;  // The workers at which the last pass has stopped.
  bool has_accepted_ = false;   // It has chosen a replica before.
};

}  // namespace paceline::lockstep
