#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"

namespace paceline::monitoring {

// The parameter server's coordinator keeps only each worker's totals of lateness. This class lists
// the single stalls, in the form that lockstep gives them.
class PolicyStalls {
 public:
  // `before` is the last status of an earlier coordinator.
  explicit PolicyStalls(const Json& before) : stalls_(list(before, "stalls")) {}

  // Call this after each step of the coordinator. `now` is the time of that step.
  void watch(Time now, const core::RunStats& stats, std::uint64_t step);
  const Json& to_json() const { return stalls_; }

 private:
  void begin(Time now, const core::RunStats& stats, WorkerId worker, std::uint64_t step);
  void end(WorkerId worker, Duration away);

  Json stalls_;
  std::optional<std::uint64_t> cancelled_;  // Each stall cancels a step.
  std::vector<core::Lateness> known_;       // [workers]
  std::map<WorkerId, Duration> open_;       // Lateness::away at the beginning of each open stall.
};

}  // namespace paceline::monitoring
