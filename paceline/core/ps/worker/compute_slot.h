#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/io.h"

namespace paceline::core::ps {

// The worker's view of its compute thread, which does one task at a time. The slot also times the
// batches, and holds a result back until the step floor has passed.
//
// Invariant: the result of a task that was disowned never comes out.
class ComputeSlot {
 public:
  // step_floor: no gradient takes less time. This imitates a slow machine.
  // whole_batch: unless it is 0, the floor is that of so many samples, and shrinks with a part.
  explicit ComputeSlot(Duration step_floor, std::uint64_t whole_batch = 0)
      : step_floor_(step_floor), whole_batch_(whole_batch) {}

  bool is_free() const { return state_ == State::Free; }
  bool is_busy() const { return state_ == State::Busy; }  // with a task that is still wanted
  bool has_work() const { return is_busy() || state_ == State::Holding; }

  void begin_task() { state_ = State::Busy; }  // It is no batch.
  void begin_batch(const Compute& compute, Time now);
  // The thread has answered. False: nobody wants the answer.
  bool end_task();
  // Nobody wants the running task or the held result any more.
  void disown();

  // Keeps the result of the last batch. Returns the time from which release() gives it back.
  Time hold(const GradientComputed& computed, Time now);
  struct Finished {
    GradientComputed computed;  // `took` includes the floor.
    bool is_last = false;       // of its round
  };
  std::optional<Finished> release(Time now);

  // The time without work between two batches counts as waiting for the run.
  void begin_waiting(Time now) { idle_since_ = now; }
  void stop_waiting() { idle_since_.reset(); }
  Duration take_waited();

 private:
  enum class State : std::uint8_t { Free, Busy, Disowned, Holding };

  Duration step_floor_;
  std::uint64_t whole_batch_;
  State state_ = State::Free;
  Finished finished_;
  Time began_{};
  Time floor_{};     // The batch does not end before this time.
  Duration held_{};  // for the floor, since a trainer last reported its waiting
  std::optional<Time> idle_since_;
  Duration waited_{};
};

}  // namespace paceline::core::ps
