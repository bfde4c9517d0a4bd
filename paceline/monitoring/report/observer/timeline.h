#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <vector>

#include "paceline/monitoring/report/frame.h"

namespace paceline::monitoring {

// A Timeline turns changes of the workers' states into spans and totals. A live run and the
// simulator both feed it. A worker's spans never overlap, and leave no gap after its first one.
class Timeline {
 public:
  // The worker does this from `at` on. A time before its last change, or before the last
  // drain_into(), counts as that time. The first change of a worker may have any time.
  void begin(std::uint32_t worker, WorkerState state, double at);
  // If the worker's next step follows without a pause, an empty span separates the two steps.
  void end_step(std::uint32_t worker, double at);
  void add_barrier(double at);
  void add_left_out(const LeftOut& work);

  // Moves all that is new into the frame. No change may be later than frame.seconds. If
  // there are too many, it leaves out the oldest. The totals still count them.
  void drain_into(Frame& frame);
  // Returns how long the worker has done each, up to the last drain_into().
  StateSeconds totals(std::uint32_t worker) const;

 private:
  struct Lane {
    std::optional<Span> open;              // Ends at the last change.
    WorkerState next = WorkerState::Away;  // State since the last change.
    bool ends_step = false;                // Whether a step ends where `open` ends.
    StateSeconds counted = {};
    StateSeconds drained = {};
  };
  void advance(Lane& lane, double to);
  void close(Lane& lane);

  std::vector<Lane> lanes_;  // [workers]
  std::deque<Span> spans_;
  std::deque<double> barriers_;
  std::deque<LeftOut> left_out_;
};

}  // namespace paceline::monitoring
