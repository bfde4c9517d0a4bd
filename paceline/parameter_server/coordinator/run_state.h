#pragma once

#include <map>
#include <optional>

#include "paceline/parameter_server/coordinator/push_tracker.h"
#include "paceline/parameter_server/coordinator/samples/leased_samples.h"

namespace paceline::parameter_server {

// The step and the samples of one incarnation of a worker.
struct WorkerLease {
  Incarnation incarnation = 0;
  Step step = 0;         // Step of its last release.
  Step next_step = 0;    // First step that is neither pushed nor cancelled.
  Step next_report = 0;  // Step after that of its newest Progress.
  LeasedSamples samples;
  bool is_in_flight = false;  // It computes `step`, and the policy has not released it yet.
  bool knows_code = false;    // It has pushed under the present code.
  std::optional<protocol::Lookahead> lookahead = {};  // For `step`.
  std::uint64_t passes_ahead = 0;         // Passes that it needs samples for, beside its next one.
  std::optional<UsedWeights> begun = {};  // Set if it has begun `next_step` before its release.

  PushId push(WorkerId worker) const { return {worker, incarnation, step}; }

  // Returns false if the Progress of that step is repeated or late.
  bool note_report(Step reported) {
    if (reported < next_report) return false;
    next_report = reported + 1;
    return true;
  }
};

// All that training begins from. A new run, a checkpoint and the servers of an earlier coordinator
// each give one, so Training cannot tell these cases apart.
struct RunState {
  Ledger ledger;
  PushTracker pushes;  // Expects the pushes of the workers that are in flight.
  Version version = 0;
  std::optional<protocol::PolicyState> policy = {};  // null: the policy starts from scratch
  std::map<WorkerId, WorkerLease> workers = {};      // Other workers begin with step 0.
  std::optional<Batch> superstep = {};               // under a code: the samples in flight

  protocol::RunProgress progress() const {
    return ledger.progress(policy.value_or(protocol::PolicyState{}));
  }
};

}  // namespace paceline::parameter_server
