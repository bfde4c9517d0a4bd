#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <span>

#include "paceline/core/lockstep/coordinator/joiners.h"
#include "paceline/core/lockstep/coordinator/journal.h"

namespace paceline::core::lockstep {

// Says how a worker that is behind gets up to date, and what that costs.
class CatchUp {
 public:
  virtual ~CatchUp() = default;

  virtual double copy_seconds(WorkerId worker) const = 0;
  // Returns the seconds for which the others would stand still, if the worker had to catch up.
  virtual double price(WorkerId worker) const = 0;
  // Takes an idle worker. False: it is better that the barrier waits for a copy.
  virtual bool can_follow(WorkerId) const { return false; }
  virtual bool needs_means() const { return false; }  // The next round belongs into the journal.
  // Changes the planner's inputs, so that stragglers can come back.
  virtual void expect_stragglers(std::span<const Candidate>, Situation&, Plan& /*current*/) const {}
};

// After exact steps, a follower replays the steps that it has missed from the journal, while the
// others train. If a copy is cheaper, it first loads one, and replays the steps since. When it is
// near, a barrier waits for its last steps.
//
// Invariants: (1) a worker for which this fails gets a copy at a barrier; (2) a late main worker
// replays all steps that the journal has, because it may validate or save after any of them.
class ReplayCatchUp final : public CatchUp {
 public:
  ReplayCatchUp(RunState& run, const Job& job, const Journal& journal, Snapshots& snapshots,
                StateTransfers& transfers)
      : run_(run), job_(job), journal_(journal), snapshots_(snapshots), transfers_(transfers) {}

  double copy_seconds(WorkerId worker) const override;
  double price(WorkerId worker) const override;
  bool can_follow(WorkerId worker) const override;
  bool needs_means() const override;
  void expect_stragglers(std::span<const Candidate> candidates, Situation& situation,
                         Plan& current) const override;

  void follow(WorkerId worker);
  void advance();
  bool is_near(WorkerId follower) const;
  double seconds_left(WorkerId follower) const;
  // The journal will soon drop a step that the worker has not made.
  bool is_out_of_room(WorkerId worker) const;

 private:
  struct Follower {
    std::optional<ReplicaId> replica;       // Result of all that it was sent. Null before its copy.
    std::deque<std::uint64_t> rounds = {};  // Rounds that it has not released.
    std::size_t replayed = 0;
    bool has_fetched = false;
  };

  double replay_seconds(WorkerId worker) const;  // of one step
  bool can_outrun(WorkerId worker) const;
  bool prefers_replay(WorkerId worker, std::uint64_t steps) const;
  std::optional<ReplicaId> replay_start(WorkerId worker) const;  // Null if it needs a copy first.
  std::uint64_t missed_steps(WorkerId worker) const;
  std::size_t lag(const Follower& follower) const;
  // These return false if the worker cannot go on following.
  bool send_copy(WorkerId worker, Follower& follower);
  bool send_steps(WorkerId worker, Follower& follower);

  RunState& run_;
  const Job& job_;
  const Journal& journal_;
  Snapshots& snapshots_;
  StateTransfers& transfers_;
  std::map<WorkerId, Follower> followers_;
};

// After merges, the MergeLog has moved a straggler's base already. So the worker needs one large
// message at most. Nobody can replay steps for the main script.
class MergeCatchUp final : public CatchUp {
 public:
  MergeCatchUp(const RunState& run, const Job& job, const Snapshots& snapshots,
               const StateTransfers& transfers)
      : run_(run), job_(job), snapshots_(snapshots), transfers_(transfers) {}

  double copy_seconds(WorkerId worker) const override;
  double price(WorkerId worker) const override;

 private:
  const RunState& run_;
  const Job& job_;
  const Snapshots& snapshots_;
  const StateTransfers& transfers_;
};

// The parts that bring a replica to a worker that lacks it.
struct Recovery {
  const CatchUp& catch_up() const;  // Returns the one for the run's mode.

  RunState& run;
  const Job& job;
  Snapshots snapshots;
  Journal journal{job.situation.float32_bytes};
  MergeLog merge_log{job.situation.float32_bytes};
  StateTransfers transfers{run, job, snapshots, merge_log};
  ReplayCatchUp replay{run, job, journal, snapshots, transfers};
  MergeCatchUp merging{run, job, snapshots, transfers};
  Joiners joiners{run, job, snapshots, transfers, merge_log};
};

}  // namespace paceline::core::lockstep
