#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/core/ps/coordinator/leased_samples.h"
#include "paceline/core/ps/coordinator/push_tracker.h"

namespace paceline::core::ps {

// Where one incarnation of a worker stands in its rounds.
struct WorkerRounds {
  Incarnation incarnation = 0;
  Step next_step = 0;                   // The worker has not pushed this round.
  protocol::Round current;              // the round of its last release
  std::optional<protocol::Round> next;  // It may begin this round before its release.
  Step flushed_before = 0;              // It was asked to push all rounds before this one.
  LeasedSamples samples;
  std::pair<Step, std::uint64_t> reported{};  // a round and its steps, as the worker said last
  bool knows_of_more = false;                 // Its last lease said that other samples are free.
  bool was_idle = true;       // Since its last Progress it has joined, or has had no samples.
  bool is_in_flight = false;  // It computes `current`, and the policy has not released it yet.

  PushId push(WorkerId worker) const { return {worker, incarnation, current.step}; }
  bool is_flushed(const protocol::Round& round) const { return round.step < flushed_before; }

  // The worker says that it has made `steps` of that round, and has used its samples before the
  // index `used`. False: the report is no news.
  bool note(Step round, std::uint64_t steps, std::uint64_t used) {
    if (std::pair(round, steps) <= reported) return false;
    reported = {round, steps};
    samples.note_used(used);
    return true;
  }
};

// All that training begins from. A new run, a checkpoint and the servers of an earlier coordinator
// each give one, so Training cannot tell these cases apart.
struct RunState {
  Ledger ledger;
  PushTracker pushes;  // It expects the pushes of the workers that are in flight.
  Version version = 0;
  std::optional<protocol::PolicyState> policy = {};  // null: the policy begins afresh
  std::map<WorkerId, WorkerRounds> workers = {};     // Other workers begin with round 0.
  std::optional<Batch> superstep = {};               // under a code: the samples in flight

  protocol::RunProgress progress() const {
    return ledger.progress(policy.value_or(protocol::PolicyState{}));
  }
};

}  // namespace paceline::core::ps
