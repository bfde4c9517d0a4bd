#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/lockstep/coordinator/members.h"
#include "paceline/core/lockstep/coordinator/snapshots.h"

namespace paceline::core::lockstep {

// Decides when the coordinator fetches a replica, and passes the snapshot on to workers.
//
// If all workers of the plan share a host, the loss of that host loses what they have trained since
// the last copy. So the coordinator fetches one now and then. If the coordinator is on that host
// too, a worker on another host keeps the copy as a spare, which the next coordinator recovers.
//
// Invariants: (1) spares keep a link busy for a tenth of the time at most; (2) no barrier waits for
// a spare to be delivered.
class Copies {
 public:
  Copies(Snapshots& snapshots, Members& members, Outbox& out, RunStats& stats)
      : snapshots_(snapshots), members_(members), out_(out), stats_(stats) {}

  // The worker is to load the snapshot. Returns the round that this counts as. The weights do not
  // travel if they are its base. For merges, a remote worker keeps its own optimizer.
  std::uint64_t restore(WorkerId worker, bool is_for_merges = false);
  void take(WorkerId worker, const protocol::ChunksTaken& taken);
  void take(WorkerId worker, const protocol::Spare& spare);

  // Returns the worker of the plan whose replica costs least to fetch. The plan must have one.
  WorkerId nearest(const Plan& plan) const;
  // Call it while the plan trains, and the coordinator is not fetching.
  void renew(const Plan& plan);
  // True: a spare has seen more than `trained` positions, and the coordinator is fetching it.
  bool recover(std::uint64_t trained);
  void distrust(WorkerId worker);  // Its replica is wrong, and so are the copies of it.

 private:
  void deliver(WorkerId worker, const Replica& replica, std::uint64_t round);  // 0: a spare
  std::optional<WorkerId> find_keeper();

  Snapshots& snapshots_;
  Members& members_;
  Outbox& out_;
  RunStats& stats_;
  std::uint64_t deliveries_ = 0;
  Time spread_at_ = out_.now();    // Last time at which several hosts trained.
  std::optional<Time> due_;        // Earliest time to renew a copy.
  std::optional<Time> began_;      // Start of the last spare's delivery.
  std::optional<WorkerId> asked_;  // The worker whose spare the coordinator is fetching.
};

}  // namespace paceline::core::lockstep
