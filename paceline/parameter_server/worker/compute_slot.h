#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/batch_split.h"
#include "paceline/core/io.h"

namespace paceline::parameter_server {

// The worker's view of its compute thread, which does one task at a time. The slot also times the
// batches, and holds a result back until the step floor has passed.
//
// Invariant: the result of a task that was disowned never comes out.
class ComputeSlot {
 public:
  // step_floor: no whole batch takes less time. This emulates a slow machine.
  explicit ComputeSlot(Duration step_floor, core::BatchSplit split = {})
      : step_floor_(step_floor), split_(split) {}

  bool is_free() const { return state_ == State::Free; }
  bool is_busy() const { return state_ == State::Busy; }  // with a task that is still wanted
  bool has_work() const { return is_busy() || state_ == State::Holding; }

  void begin_task() { state_ = State::Busy; }  // It is not a batch.
  void begin_batch(const core::Compute& compute, Time now);
  // The thread has answered. False: nobody wants the answer.
  bool end_task();
  // Nobody wants the running task or the held result any more.
  void disown();

  // Keeps the result of the last batch. Returns the time from which release() gives it back.
  Time hold(const core::GradientComputed& computed);
  std::optional<core::GradientComputed> release(Time now);  // Its `took` includes the floor.

 private:
  enum class State : std::uint8_t { Free, Busy, Disowned, Holding };

  Duration step_floor_;
  core::BatchSplit split_;
  State state_ = State::Free;
  core::GradientComputed finished_;
  Time began_{};
  Time floor_{};  // Earliest end of the batch.
};

}  // namespace paceline::parameter_server
