#pragma once

#include <optional>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"

namespace paceline::parameter_server {

// Says when a run that trains needs another gradient code: it has lost more workers than the code
// tolerates, or it could employ spare ones. The next coordinator makes that code.
//
// On partitioned data, Regrouping changes the code instead.
//
// Invariant: a superstep that cannot be decoded waits at most options.timeouts.workers.
class CodeWatch {
 public:
  CodeWatch(const CoordinatorOptions& options, core::Outbox& out, const Roster& roster,
            const Strategy& strategy, Version version)
      : options_(options),
        out_(out),
        roster_(roster),
        strategy_(strategy),
        version_(version),
        owed_at_(out.now()) {}

  // Call it on each tick. expects_push: some worker has a step. Null: the code stays.
  std::optional<core::Stop> tick(bool expects_push, Version version);
  // Takes the ranks of a worker's sketches, and warns once if they save almost nothing.
  void take_ranks(const std::vector<std::uint32_t>& ranks);

 private:
  const CodeGroup& group() const { return *strategy_.group(); }
  bool could_grow();

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  const Roster& roster_;
  const Strategy& strategy_;
  Version version_;              // Of the model, at the last tick.
  Time owed_at_;                 // Last time at which a worker owed a push.
  std::vector<WorkerId> ready_;  // Workers that are ready.
  Time ready_since_{};           // Time at which `ready_` last changed.
  bool is_examined_ = false;     // The workers in `ready_` give no better code.

  std::vector<std::uint32_t> ranks_;  // Last reported rank of each tensor.
  bool has_warned_ = false;
};

}  // namespace paceline::parameter_server
