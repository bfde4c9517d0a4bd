#pragma once

#include <cstdint>
#include <map>
#include <set>

#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::core::lockstep {

// A dry run is a pass that changes nothing. A worker makes it while the others train, so the
// worker may be as slow as it likes. Three small dry runs *calibrate* a newcomer: they warm it up
// and show its speed. Their second size makes a compiler accept all sizes. Before a run merges, its
// audit consists of dry runs too.
//
// A script's own loop may count its iterations. Its count stays right if it makes as many dry runs
// as the others step. The worker is then *level*, and the run holds a barrier so that it can join.
//
// Invariant: the run waits for a dry run only at that barrier, and only with a deadline.
class DryRuns {
 public:
  DryRuns(RunState& run, const Job& job) : run_(run), job_(job) {}

  bool can_calibrate(WorkerId member) const;
  bool needs_calibration(WorkerId member) const;
  void calibrate(WorkerId member);
  void allow_calibration(WorkerId worker) { calibrated_.erase(worker); }  // once more
  void order(WorkerId member, protocol::Audit audit);
  void take(WorkerId worker, const protocol::Sketch& sketch);
  void forget(WorkerId worker);
  bool cancel(std::uint64_t step);  // Frees the busy workers for training. False: there are none.

  // Each of these takes the run's next step.
  bool is_busy(WorkerId worker, std::uint64_t step) const;
  bool is_level(WorkerId worker, std::uint64_t step) const;
  bool needs_barriers(std::uint64_t step) const;  // A worker is level now, or will be.
  bool holds_barrier(std::uint64_t step) const;

 private:
  struct Order {
    protocol::Audit open;  // Has the tasks without a sketch.
    Time sent{};
    std::uint64_t own_step = 0;  // The step of the worker's replica.
    std::uint64_t level_step = 0;
  };

  RunState& run_;
  const Job& job_;
  std::map<WorkerId, Order> orders_;
  std::set<WorkerId> calibrated_;
};

}  // namespace paceline::core::lockstep
