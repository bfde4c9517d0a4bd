#pragma once

#include <cstdint>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"

namespace paceline::parameter_server {

// Counts the living copies of each partition, and tells the user when only one is left, or none.
// The code cannot be decoded without a partition, so training then waits by itself (ADR 32).
//
// Invariant: a run waits for a partition at most options.quorum.timeout, and saves its model first.
class PartitionWatch {
 public:
  PartitionWatch(const CoordinatorOptions& options, core::Outbox& out, const Roster& roster,
                 const Strategy& strategy, core::RunStats& stats)
      : options_(options),
        out_(out),
        roster_(roster),
        strategy_(strategy),
        holders_(strategy.holders()),
        stats_(stats) {}

  // Call it on each tick while the run trains, or waits only for partitions. Returns why the run
  // must end, once the wait is too long.
  std::optional<core::Stop> tick();
  // Returns true once for each wait. The caller then takes a checkpoint.
  bool take_save_request() { return std::exchange(wants_checkpoint_, false); }

 private:
  bool computes(WorkerId worker, std::uint32_t partition) const;
  std::vector<core::PartitionStats> count_copies() const;
  void report(const std::vector<core::PartitionStats>& before);

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  const Roster& roster_;
  const Strategy& strategy_;
  const PartitionHolders& holders_;
  core::RunStats& stats_;
  Time confirmed_at_{};  // Last tick at which no partition had lost a copy.
  bool has_ticked_ = false;
  std::vector<std::uint32_t> missing_;  // The partitions for which the run has said that it waits.
  Time missing_since_{};
  bool wants_checkpoint_ = false;
};

}  // namespace paceline::parameter_server
