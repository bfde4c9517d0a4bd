#pragma once

#include <map>

#include "paceline/core/lockstep/coordinator/scheduler.h"

namespace paceline::core::lockstep {

// Exact steps exchange only gradients, so a replica that has gone wrong would stay wrong for ever.
// This class acts on evidence against a worker's weights or gradients (ADR 16). It marks such
// workers, and the barrier then gives them a good replica.
//
// Invariant: no snapshot or spare of a replica outlives the finding that it is wrong.
class Repairs {
 public:
  Repairs(RunState& run, const Job& job, Replication& replication, Rounds& rounds,
          Scheduler& scheduler)
      : run_(run), job_(job), replication_(replication), rounds_(rounds), scheduler_(scheduler) {}

  void take(const ClosedRound& closed);
  // The worker's weights are not finite. The run fails if no other replica is left.
  void discard_replica(WorkerId worker, const Error& why);
  void bench_suspects();

 private:
  void condemn(WorkerId worker, Health health);
  bool undo_stray_update(const ClosedRound& closed);
  void keep_steps_whole();
  void repair(const std::map<WorkerId, Drift>& drifts);

  RunState& run_;
  const Job& job_;
  Replication& replication_;
  Rounds& rounds_;
  Scheduler& scheduler_;
  Time repaired_at_{};
};

}  // namespace paceline::core::lockstep
