#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <span>

#include "paceline/lockstep/coordinator/state/progress.h"
#include "paceline/lockstep/planner/choice.h"

namespace paceline::core::lockstep {

struct ClosedRound;

// Compares the time of the main script's loop with the time that the fastest worker would need
// alone, for as many whole steps and the script's side work (stopwatch.h). It reports its totals to
// Metrics. A new phase and a new coordinator go on from them.
class SpeedupEstimator {
 public:
  SpeedupEstimator(const Progress& progress, Metrics& totals)
      : progress_(progress), metrics_(totals) {}

  void begin(Time now);  // This coordinator assigns its first round.
  void take(WorkerId worker, WorkerId main, const std::optional<protocol::Report>& before,
            const protocol::Report& report, Time now);
  // `workers` include those that are late or idle. Speeds in untypical rounds count only for
  // now.
  void update(const PlannerInput& planner_input, std::span<const Candidate> workers,
              const ClosedRound& closed);

 private:
  // All times are in seconds.
  struct Script {
    std::uint64_t whole_steps = 0;
    double whole = 0;
    double warm_up = 0;
    double fixed = 0;
    double new_side = 0;  // Side work that `sums_` lacks.
    double round = 0;     // Steps of its last round.
    double overhead = 0;  // Copying and encoding in that round.
    double speed = 1;     // Relative to the fastest worker.
  };
  // Totals that depend on the workers' speeds.
  struct Sums {
    double steps = 0;
    double ideal_steps = 0;  // Each step, divided by the sum of the speeds.
    double main_side = 0;    // At the fastest worker's speed.
    double fastest_side = 0;
    double side() const { return std::max(main_side, fastest_side); }
  };
  struct Span {
    double steps = 0;
    double seconds = 0;
  };

  void compare_speeds(std::uint64_t units, std::span<const Candidate> workers);
  void choose_whole(std::uint64_t units, std::span<const Candidate> workers);
  double seconds() const { return progress_.seconds(); }
  std::uint64_t batches() const { return progress_.new_batches(); }
  double steps() const;  // since `earlier_`
  double whole_seconds() const { return settled_.seconds + whole_ * (steps() - settled_.steps); }
  Sums sums();
  void publish();

  const Progress& progress_;
  Metrics& metrics_;
  RunTimes earlier_ = metrics_.stats().lockstep->times;
  std::map<WorkerId, Script> scripts_;
  WorkerId main_{};
  WorkerId fastest_{};
  std::optional<WorkerId> timed_;  // The source of `whole_`.
  double whole_ = 0;               // 0: no whole step is timed
  double possible_ = 1;            // Sum of the speeds.
  Span settled_;                   // Steps whose time alone no later measurement changes.
  Sums sums_;
  std::optional<Span> start_;  // The run until the end of its first shared or regular round.
  double exchange_ = 0;
  std::optional<Time> asked_;  // Both ends of the main script's loop.
  Time returned_{};
};

}  // namespace paceline::core::lockstep
