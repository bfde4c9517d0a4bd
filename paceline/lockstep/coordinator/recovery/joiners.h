#pragma once

#include <cstdint>
#include <map>

#include "paceline/lockstep/coordinator/recovery/state_transfers.h"

namespace paceline::lockstep {

// Brings the base of merges to workers that lack it, while the others train. A joiner loads the
// snapshot of a barrier, makes these weights its base, and gets the merges since from the log. The
// barrier that then takes it in moves no model. A worker that has a base gets only the merges.
//
// Invariants: (1) nobody waits for a joiner; (2) a worker for which this fails gets a copy at a
// barrier; (3) all joiners load the same snapshot, and later ones wait for their turn.
class Joiners {
 public:
  Joiners(const RunState& run, const Job& job, Snapshots& snapshots, MergeLog& log)
      : run_(run), job_(job), snapshots_(snapshots), log_(log) {}

  // Call these two at a barrier, where `source` has the best replica.
  bool can_join(WorkerId worker, WorkerId source) const;
  CatchUpStep join(WorkerId worker, WorkerId source);
  CatchUpStep next(WorkerId member);
  void pin_merges();  // Keeps the merges in the log that the joiners still need.
  void forget(WorkerId worker) {
    stages_.erase(worker);
    backlogs_.erase(worker);
  }
  void leave_room(Plan& plan) const;  // Shortens the merges, so that the joiners can catch up.

 private:
  enum class Stage : std::uint8_t { Queued, AwaitsCopy, Replays, Done };

  bool is_busy() const;
  bool is_far_behind(WorkerId worker) const;
  CatchUpStep advance(WorkerId worker, Stage& stage);  // Takes an idle worker.

  const RunState& run_;
  const Job& job_;
  Snapshots& snapshots_;
  MergeLog& log_;
  std::map<WorkerId, Stage> stages_;          // A worker stays here until it trains.
  std::map<WorkerId, std::size_t> backlogs_;  // Missed bytes when the worker last began to join.
  std::uint64_t weights_ = 0;                 // Id of the snapshot's weights.
};

}  // namespace paceline::lockstep
