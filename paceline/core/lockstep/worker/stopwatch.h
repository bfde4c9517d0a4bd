#pragma once

#include <cmath>
#include <cstdint>
#include <map>
#include <optional>
#include <utility>

#include "paceline/algo/sync/shares.h"
#include "paceline/base/time.h"
#include "paceline/protocol/messages.h"

namespace paceline::core::lockstep {

// Measures what a script would need alone: its steps, and its side work, which more workers do not
// shorten: warming up, validating and saving. A script may do that anywhere in its loop. So side
// work is its time between two epochs, and the time by which steps exceed the usual one of a size.
class Stopwatch {
 public:
  void start(Time now) { since_ = now; }  // The script runs its own code from now on.
  void stop(Time now);                    // The script waits for the run.
  // Call it at least once in a second. A longer gap means that the process was frozen.
  void tick(Time now);
  void begin_step(std::uint64_t step, std::uint64_t units) { lap_.step = {step, units}; }
  // The script asks what to do next. Of the lap, its own code has taken at most `seconds`.
  void end_lap(Time now, double seconds = HUGE_VAL);
  protocol::Report::ScriptTimes times(std::uint64_t batch_units) const;

 private:
  struct Lap {
    std::optional<std::pair<std::uint64_t, std::uint64_t>> step;  // Its number and its positions.
    double seconds = 0;
    double excess = 0;  // seconds
  };

  std::optional<Time> since_;
  Time ticked_{};
  Lap lap_;
  Lap last_;  // The last lap with a step.
  std::uint64_t steps_ = 0;
  std::map<std::uint64_t, sync::MovingMedian> usual_;  // positions -> seconds
  sync::StepTimer timer_;
  double side_seconds_ = 0;
};

}  // namespace paceline::core::lockstep
