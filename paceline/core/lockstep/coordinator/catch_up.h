#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>

#include "paceline/core/lockstep/coordinator/copies.h"
#include "paceline/core/lockstep/coordinator/journal.h"

namespace paceline::core::lockstep {

// Brings workers up to date while the others train. Such a follower replays the steps that it has
// missed from the journal. If a copy is cheaper, it first loads one, and replays the steps since.
// When it is near, a barrier waits for its last steps.
//
// Invariants: (1) a worker for which this fails gets a copy at a barrier; (2) a late main worker
// replays all steps that the journal has, because it may validate or save after any of them.
class CatchUp {
 public:
  // All references must outlive the object. `plan` is always the current one.
  CatchUp(const Situation& situation, const Plan& plan, Journal& journal, Snapshots& snapshots,
          Copies& copies, Members& members, Outbox& out, RunStats& stats);

  // Call it at a barrier, for an idle worker that is in the run's epoch and lacks its replica.
  // False: it is better that the barrier waits for a copy.
  bool begin(WorkerId worker);
  void advance();

  bool needs_means() const;  // The next round belongs into the journal.
  bool is_near(WorkerId follower) const;
  // The journal will soon drop a step that the worker has not made.
  bool is_out_of_room(WorkerId worker) const;

  // These estimate seconds.
  double copy_seconds(WorkerId worker) const;
  double seconds_left(WorkerId follower) const;
  // The time for which the others would stand still, if the worker had to catch up.
  double price(WorkerId worker) const;
  bool is_merging() const;  // The workers merge, or will do so again when a late one is back.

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
  std::uint64_t missed_steps(WorkerId worker) const;
  std::size_t lag(const Follower& follower) const;
  // These return false if the worker cannot go on following.
  bool send_copy(WorkerId worker, Follower& follower);
  bool send_steps(WorkerId worker, Follower& follower);

  const Situation& situation_;
  const Plan& plan_;
  Journal& journal_;
  Snapshots& snapshots_;
  Copies& copies_;
  Members& members_;
  Outbox& out_;
  RunStats& stats_;
  std::map<WorkerId, Follower> followers_;
};

}  // namespace paceline::core::lockstep
