#pragma once

#include <map>

#include "paceline/lockstep/coordinator/rounds/rounds.h"

namespace paceline::lockstep {

// Synchronous steps exchange only gradients, so a replica that has gone wrong would stay wrong for
// ever. This class acts on evidence against a worker's weights or gradients (ADR 16). It marks such
// workers, and the barrier then gives them a good replica.
class Repairs {
 public:
  // What the caller must see to. It also drops a corrupt worker from the open rounds.
  struct Needs {
    bool audit_ruling = false;  // The auditors have made another update than the reference worker.
    std::optional<protocol::Finding> rule = {};
    bool barrier = false;
  };

  Repairs(RunState& run, const Job& job, Replication& replication, Membership& members)
      : run_(run), job_(job), replication_(replication), members_(members) {}

  Needs take(const ClosedRound& closed, bool audit_explains_drift);
  // The worker's weights are not finite, so a barrier must follow. The run fails if no other
  // replica is left.
  void discard_replica(WorkerId worker, const Error& why);

 private:
  bool undo_stray_update(const ClosedRound& closed);
  std::optional<protocol::Finding> keep_steps_whole();
  bool repair(const std::map<WorkerId, Drift>& drifts);  // Returns true if somebody needs a copy.

  RunState& run_;
  const Job& job_;
  Replication& replication_;
  Membership& members_;
  Time repaired_at_{};
};

}  // namespace paceline::lockstep
