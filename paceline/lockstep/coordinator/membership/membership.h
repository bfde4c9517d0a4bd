#pragma once

#include "paceline/lockstep/coordinator/recovery/catch_up.h"

namespace paceline::lockstep {

// Makes every change to the roster. Most changes have consequences: a worker must hear of them, a
// transfer begins or ends, or the copies of a replica become worthless. If each part edited the
// roster, each would have to remember those. So the parts say what has happened to a worker, and
// this class does the rest. It also carries out what Replayer and Joiners decide.
//
// Invariants: (1) each order counts as a round, so that an older report cannot pass for its answer;
// (2) when a replica is invalidated, so are the snapshot and the backups that were copied from it.
class Membership {
 public:
  Membership(RunState& run, Replication& replication) : run_(run), replication_(replication) {}

  // ---- coming and going
  void enroll(WorkerId worker, const protocol::Enroll& script);
  void mark_leaving(WorkerId member) { roster_.edit(member).is_leaving = true; }
  void remove(WorkerId member, std::optional<core::Failure> failure);  // Null: it leaves in order.

  // ---- orders and reports
  void assign(WorkerId member, protocol::Assign round);
  void end_epochs(const EpochEnds& ends);  // A worker hears of each end only once.
  void take(WorkerId member, const protocol::Report& report);

  // ---- health
  // Lowers the worker's health to `found`. Does nothing if the worker has left.
  void worsen(WorkerId worker, Health found);
  // Like worsen(), but it also discards the copies of the worker's replica.
  void invalidate_replica(WorkerId worker, Health found);
  void heal(WorkerId member) { roster_.edit(member).health = Health::Healthy; }
  void quarantine(WorkerId suspect) { roster_.edit(suspect).is_quarantined = true; }
  // Quarantines the workers that the gradient guard suspects or has banned, and frees all others.
  // Returns the banned workers that the caller must expel.
  std::vector<WorkerId> apply_guard();

  // ---- from being late to training again
  // The others go on without the straggler. It gets a RollCall, which it answers when it is back.
  void mark_late(WorkerId straggler);
  // The run cannot go on without these workers, so it waits as for any other.
  void recall(const std::set<WorkerId>& workers);
  void recover(WorkerId worker);
  void join(WorkerId worker, WorkerId source);
  // Sends the replica, and returns the round that this counts as.
  std::uint64_t restore(WorkerId worker, const Replica& replica, bool needs_optimizer = true);
  void rejoin(WorkerId worker) { roster_.apply(worker, MemberEvent::Rejoin); }
  void advance();

 private:
  void advance_recoveries();
  void serve_joiner(WorkerId worker, CatchUpStep step);
  std::uint64_t new_round(WorkerId id) { return roster_.assign(id, run_.progress.next_round()); }

  RunState& run_;
  Roster& roster_ = run_.roster_;
  Replication& replication_;
};

}  // namespace paceline::lockstep
