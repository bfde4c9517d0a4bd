#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/lockstep/planner/choice.h"

namespace paceline::lockstep {

// Measures the steps of each worker, from which the planner derives the shares. A worker that is
// idle makes no steps, so one bad measurement would keep it out for good. It therefore gets another
// trial after a pause, which grows with the cost of that trial.
class StepTimes {
 public:
  std::optional<sync::StepTime> of(WorkerId worker) const;  // Null before its second pass.
  // The same, or else a cautious guess from a cold pass or from audit passes.
  std::optional<sync::StepTime> bound(WorkerId worker) const;
  // Returns the seconds of its newest whole steps, or null if it has made fewer than two.
  std::optional<double> whole_step(WorkerId member) const;
  std::uint64_t steps(WorkerId member) const { return records_.at(member).steps; }
  // Whether the worker has made steps, but none with this many positions.
  bool is_new_size(WorkerId member, std::uint64_t positions) const;
  // Returns a candidate with only the measured fields.
  Candidate describe(WorkerId member, const sync::Batching& batch) const;

  void enroll(WorkerId worker);  // A new process may have to compile again.
  void forget(WorkerId worker) { records_[worker] = {.steps = records_[worker].steps}; }
  void clear() { records_.clear(); }
  // Records `steps` steps like the one that the worker reports.
  void observe(WorkerId member, const protocol::Report& report, std::uint64_t steps,
               Traffic traffic, std::uint64_t global_batch = 0);
  void observe(WorkerId member, std::uint64_t positions, const protocol::Calibrated& pass);
  void observe(WorkerId member, std::uint64_t positions, const protocol::Sketch& sketch);
  // Records the time from the end of a worker's epoch until its script has asked for the next one.
  void observe_epoch_end(WorkerId member, double seconds);
  // Returns the seconds by which the worker usually begins an epoch later than the main worker.
  double delay_between_epochs(WorkerId member, WorkerId main, std::uint64_t global_batch) const;
  double warm_up_seconds() const;  // Returns the largest excess of a worker's first step.

  // Call one of these on each tick. Returns true if the worker's times are forgotten, for a new
  // trial. `run_step` is the time of the run's present steps, in seconds. A cheap trial comes
  // sooner.
  bool retry_idle(WorkerId member, Time now, const PlannerInput& planner_input, Link link,
                  double run_step, bool is_cheap);
  void takes_part(WorkerId member);

 private:
  struct Pass {
    double positions = 0;
    double seconds = 0;

    double pace() const { return seconds / positions; }
  };
  struct Trial {
    void add(Pass pass);

    sync::StepTimer timer;
    sync::MovingMedian whole;  // seconds
    std::uint64_t whole_steps = 0;
    std::map<Traffic, sync::MovingMedian> overheads;  // seconds
    std::uint64_t steps = 0;                          // Steps that the timer has seen.
    std::uint64_t exchanges = 0;                      // Of gradients, among the overheads.
    std::uint64_t largest_part = 0;
    std::vector<Pass> passes;        // The newest ones. They serve until the timer has a model.
    std::optional<Pass> audit_pass;  // The one with the best pace.
    double noise = 0;                // Usual relative error of the model.
  };
  struct Record {
    Trial trial;
    sync::ResizeTimer resizes;
    std::uint64_t steps = 0;
    std::uint64_t first_positions = 0;  // Positions in the first step.
    double first_seconds = 0;
    std::uint64_t last_positions = 0;  // Positions in the last step.
    double epoch_ends = 0;             // Number of observed ends of epochs.
    double between_epochs = 0;         // Mean seconds between two epochs.
    std::optional<Time> out_since;
    std::uint32_t failed_trials = 0;  // Consecutive trials after which it was idle.
  };

  std::map<WorkerId, Record> records_;
};

// Returns the seconds of a usual step, with a limit that keeps sums within range.
inline double step_seconds_of(const protocol::Report& report) {
  return std::min(1e-9 * static_cast<double>(report.step_nanoseconds), 1e6);
}

}  // namespace paceline::lockstep
