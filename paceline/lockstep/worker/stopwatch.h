#pragma once

#include <cmath>
#include <cstdint>
#include <map>
#include <optional>
#include <span>

#include "paceline/algo/sync/shares.h"
#include "paceline/base/time.h"
#include "paceline/protocol/messages.h"

namespace paceline::core::lockstep {

// Measures what a script would need alone: a whole step, and its side work, which more workers do
// not shorten: validating and saving. A script may do that anywhere in its loop. So side work is
// its time between two epochs, and the time by which steps exceed the usual one of their size.
// A lap lasts from one answer of the run to the script's next question.
class Stopwatch {
 public:
  explicit Stopwatch(const protocol::Enroll& script)
      : units_(script.units), is_first_phase_(script.phase.is_first()) {}

  void start(Time now) { since_ = now; }  // The script runs its own code from now on.
  void stop(Time now);                    // The script waits for the run.
  // Call it at least once in a second. A longer gap means that the process was frozen.
  void tick(Time now);
  void begin_step(std::uint64_t step, std::span<const protocol::Range> parts);
  void end_step() { lap_.is_complete = true; }
  // Of the lap, the script's own code has taken at most `seconds`. It has asked for its first batch
  // at least `age` ago.
  void end_lap(Time now, double seconds = HUGE_VAL, Duration age = {});
  // Other workers have done side work for which this script would have needed that long.
  void count_saved(double seconds);
  protocol::Report::ScriptTimes times(Time now) const;

 private:
  struct Lap {
    std::optional<std::uint64_t> step;
    std::uint64_t units = 0;
    bool is_whole = false;
    bool is_complete = false;
    double seconds = 0;
    double usual = 0;   // seconds of a step of its size
    double excess = 0;  // seconds

    // Returns the seconds that the script would also have spent alone. Dummy batches and aborted
    // steps exist only in a shared run, so they count as 0.
    double own_seconds() const { return !step || (units > 0 && is_complete) ? seconds : 0; }
  };

  void count_step(Lap lap);
  double time_whole(const Lap& lap);  // Both return the usual seconds of such a step.
  double time_part(const Lap& lap);
  double share_of(const Lap& lap) const;

  const std::uint64_t units_;
  const bool is_first_phase_;
  std::optional<Time> since_;
  Time ticked_{};
  std::optional<Time> first_asked_;
  Time last_asked_{};
  Lap lap_;
  Lap first_;  // The first and the last lap with parts.
  Lap last_;
  std::uint64_t steps_ = 0;
  std::uint64_t whole_steps_ = 0;
  sync::MovingMedian whole_;                           // seconds
  std::map<std::uint64_t, sync::MovingMedian> parts_;  // positions -> seconds
  double part_seconds_ = 0;
  double part_shares_ = 0;
  double side_seconds_ = 0;
  double own_seconds_ = 0;
};

}  // namespace paceline::core::lockstep
