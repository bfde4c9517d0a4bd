#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::lockstep {

// A dry run is a forward and backward pass that changes nothing. A worker makes it while the others
// train, so a slow worker delays nobody. Three small dry runs calibrate a newcomer: they warm it up
// and show its speed. They have two sizes, because torch.compile switches to dynamic shapes at the
// second size. A background audit consists of dry runs too.
//
// A script's own loop may count its iterations, and each dry run takes one. For example, a worker
// that begins three dry runs at step 0 has the right count when the run reaches step 3. The worker
// is then aligned with the run, which holds a barrier at that step so that the worker can join.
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
  void take(WorkerId worker, const protocol::Calibrated& pass);
  void forget(WorkerId worker);
  // Frees the busy workers for training. Returns false if there are none.
  bool cancel(std::uint64_t step);

  // Each of these takes the run's next step.
  bool is_busy(WorkerId worker, std::uint64_t step) const;
  bool is_aligned(WorkerId worker, std::uint64_t step) const;
  // Whether a worker is aligned at this step, or will be at a later one.
  bool needs_barriers(std::uint64_t step) const;
  bool holds_barrier(std::uint64_t step) const;

 private:
  using Tasks = std::vector<protocol::Audit::Task>;
  struct Order {
    std::optional<std::uint64_t> audit;  // A calibration belongs to no audit.
    Tasks open;
    Time sent{};
    std::uint64_t own_step = 0;  // The step of the worker's replica.
    std::uint64_t aligned_step = 0;
  };

  void expect(WorkerId member, std::optional<std::uint64_t> audit, const Tasks& tasks);
  // Returns the task's number of positions, or null if the worker has no such open task.
  std::optional<std::uint64_t> close(WorkerId worker, std::optional<std::uint64_t> audit,
                                     std::uint32_t task);

  RunState& run_;
  const Job& job_;
  std::map<WorkerId, Order> orders_;
  std::set<WorkerId> calibrated_;
};

}  // namespace paceline::lockstep
