#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <span>

#include "paceline/lockstep/coordinator/recovery/joiners.h"
#include "paceline/lockstep/coordinator/recovery/journal.h"

namespace paceline::lockstep {

// Brings a straggler up to date after synchronous steps, while the others train. For example, the
// worker has stalled in step 10, and is back at step 14. It gets the mean gradients from step 10 on
// out of the journal, and applies them with its own optimizer. That is faster than training, so it
// gains on the others. When it is near, a barrier waits for its last steps. If a copy of the state
// is cheaper, it first loads one, and replays only the steps since.
//
// Invariant: a worker for which this fails gets a copy at a barrier.
class Replayer {
 public:
  Replayer(const RunState& run, const Job& job, const Journal& journal, Snapshots& snapshots,
           StateTransfers& transfers)
      : run_(run), job_(job), journal_(journal), snapshots_(snapshots), transfers_(transfers) {}

  double copy_seconds(WorkerId worker) const;
  double recovery_seconds(WorkerId worker) const;
  // Takes an idle worker. Returns false if it is better that the barrier waits for a copy.
  bool can_recover(WorkerId worker) const;
  // Says why the worker needs a state transfer and not just a replay, for the log.
  std::string obstacle(WorkerId worker) const;
  bool needs_means() const;  // The next round belongs into the journal.
  // Changes the planner's inputs, so that stragglers can come back.
  void expect_stragglers(std::span<const Candidate> candidates, Plan& current) const;

  void recover(WorkerId worker);
  void forget(WorkerId worker) { recoveries_.erase(worker); }
  CatchUpStep next(WorkerId member);
  // Call these after carrying out CatchUpStep::Copy or Replay, with the round that the worker got.
  void await_copy(WorkerId worker, std::uint64_t round);
  void send_step(WorkerId worker, std::uint64_t round);
  bool is_near(WorkerId worker) const;
  double seconds_left(WorkerId worker) const;

 private:
  struct Recovery {
    std::optional<ReplicaId> replica;       // Result of all that it was sent. Null before its copy.
    std::deque<std::uint64_t> rounds = {};  // Rounds that it has not released.
    std::size_t replayed = 0;
    bool has_fetched = false;
  };

  bool is_possible() const { return !job_.planner_input.user.merges; }
  double replay_seconds(WorkerId worker) const;  // of one step
  bool can_catch_up(WorkerId worker) const;
  bool prefers_replay(WorkerId worker, std::uint64_t steps) const;
  std::optional<ReplicaId> replay_start(WorkerId worker) const;  // Null if it needs a copy first.
  std::uint64_t missed_steps(WorkerId worker) const;
  std::size_t lag(const Recovery& recovery) const;
  CatchUpStep next_for_copy(WorkerId worker, Recovery& recovery);
  CatchUpStep next_for_replay(WorkerId worker, Recovery& recovery);

  const RunState& run_;
  const Job& job_;
  const Journal& journal_;
  Snapshots& snapshots_;
  StateTransfers& transfers_;
  std::map<WorkerId, Recovery> recoveries_;
};

// The parts that bring a replica to a worker that lacks it.
struct Replication {
  double copy_seconds(WorkerId worker) const;
  // Returns the seconds for which the others would stand still, if the worker had to catch up.
  double recovery_seconds(WorkerId worker) const;

  const RunState& run;
  const Job& job;
  Snapshots snapshots;
  Journal journal{job.planner_input.float32_bytes};
  MergeLog merge_log{job.planner_input.float32_bytes};
  StateTransfers transfers{run, job, snapshots, merge_log};
  Replayer replay{run, job, journal, snapshots, transfers};
  Joiners joiners{run, job, snapshots, merge_log};
};

}  // namespace paceline::lockstep
