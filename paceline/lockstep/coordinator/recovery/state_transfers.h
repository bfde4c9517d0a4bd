#pragma once

#include <cstdint>
#include <map>
#include <optional>

#include "paceline/lockstep/coordinator/recovery/merge_log.h"
#include "paceline/lockstep/coordinator/recovery/snapshots.h"

namespace paceline::lockstep {

// What a recovering worker needs next. Replayer and Joiners decide, and Membership acts.
enum class CatchUpStep : std::uint8_t { Wait, Copy, Replay, RollCall, Arrive, Fail };

// Decides when the coordinator fetches a replica, and passes the snapshot on to workers.
//
// If all workers of the plan share a host, the loss of that host loses what they have trained since
// the last copy. So the coordinator fetches one now and then. If the coordinator is on that host
// too, a worker on another host keeps the copy as a backup, which the next coordinator recovers.
//
// Invariants: (1) backups keep a link busy for a tenth of the time at most; (2) no barrier waits
// for a backup to be delivered.
class StateTransfers {
 public:
  StateTransfers(const RunState& run, const Job& job, Snapshots& snapshots,
                 const MergeLog& merge_log)
      : run_(run), job_(job), snapshots_(snapshots), merge_log_(merge_log) {}

  bool is_sending(WorkerId worker) const { return deliveries_.contains(worker); }
  // Whether the worker gets only the essential state, because its optimizer equals that of the
  // replica, or need not.
  bool keeps_optimizer(WorkerId worker, const protocol::Position& replica, bool must_equal) const;
  // Returns the worker of the plan whose replica costs least to fetch. The plan must have one.
  WorkerId nearest() const;
  // Returns the keeper of the backup that is being fetched, or else of the best one that has seen
  // more than `trained` positions.
  std::optional<WorkerId> find_backup(std::uint64_t trained) const;

  // Makes the worker load the replica as this round. Omits the weights if they are its base.
  void send(WorkerId worker, Replica replica, bool needs_optimizer, std::uint64_t round);
  void take(WorkerId worker, const protocol::ChunksTaken& taken);
  void take(WorkerId worker, const protocol::Backup& backup);
  void forget(WorkerId worker);  // Its link is gone.
  void renew();  // Call it while the plan trains, and the coordinator is not fetching.
  void recover(std::optional<WorkerId> keeper);  // Takes the result of find_backup().
  void invalidate(WorkerId worker);  // Its replica is wrong, and so are the copies of it.

 private:
  void deliver(WorkerId worker, const Replica& replica, std::optional<std::uint64_t> load_round);
  std::optional<WorkerId> find_keeper() const;

  const RunState& run_;
  const Job& job_;
  Snapshots& snapshots_;
  const MergeLog& merge_log_;
  std::map<WorkerId, core::Sender> deliveries_;
  std::map<WorkerId, std::uint64_t> backups_;  // Positions that each backup has seen.
  std::uint64_t number_ = 0;                   // of the last delivery
  Time spread_at_ = run_.out.now();            // Last time at which several hosts trained.
  std::optional<Time> due_;                    // Earliest time to renew a copy.
  std::optional<Time> began_;                  // Start of the last backup's delivery.
  std::optional<WorkerId> asked_;  // The worker whose backup the coordinator is fetching.
};

}  // namespace paceline::lockstep
