#pragma once

#include <optional>
#include <span>

#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::lockstep {

struct ClosedRound;

// Estimates how long the fastest worker would need alone: the cost model's time for each step, and
// the main script's time for validating and saving. Only people read the result. A new phase and a
// new coordinator go on from the totals in the Metrics.
class SpeedupEstimator {
 public:
  explicit SpeedupEstimator(const RunState& run) : run_(run) {}

  void begin();  // This coordinator assigns its first round.
  // Call it before the roster takes the main worker's report.
  void take(const std::optional<protocol::Report>& before, const protocol::Report& report);
  // `workers` include those that are late or idle.
  void update(const PlannerInput& input, std::span<const Candidate> workers,
              const ClosedRound& closed);

 private:
  void publish();

  const RunState& run_;
  core::RunTimes times_ = run_.stats.lockstep->times;
  std::optional<Time> asked_;  // The main script's request for its first batch.
  Time counted_{};             // End of the last round, or of the last work between two rounds.
  double main_speed_ = 1;      // Relative to the fastest worker.
  double all_speeds_ = 1;
};

}  // namespace paceline::lockstep
