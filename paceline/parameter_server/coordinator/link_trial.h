#pragma once

#include <array>
#include <cstdint>
#include <deque>
#include <optional>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"

namespace paceline::core::ps {

// Checks whether one worker still needs quantization. Its host has measured the link only once,
// perhaps in a busy moment. So the worker tries a few steps in float32 now and then, and keeps
// float32 as long as those steps are hardly slower. Failed trials cost about 1% of its time.
//
// A step's *exchange* is the time from its release to its complete push, without the computation.
class LinkTrial {
 public:
  enum class State : std::uint8_t { Quantized, Trying, Float32 };

  // Extra seconds of one step in float32.
  struct Cost {
    double predicted = 0;  // From the host's measurement.
    double tolerated = 0;
  };

  // Returns the state for this step.
  State release(Time now, Step step, Cost cost);
  // These two come in any order, and the report may come after the next release.
  void pushed(Time now, Step step);
  void reported(Step step, Duration compute);

 private:
  struct Timing {
    Step step = 0;
    bool is_quantized = false;
    Time released{};
    std::optional<Time> pushed = {};
    std::optional<Duration> compute = {};
  };

  bool is_trial_due(Time now, Cost cost) const;
  void judge(Time now, Cost cost);
  void record_if_complete(std::optional<Timing>& timing);

  State state_ = State::Quantized;
  std::optional<Time> quantized_since_;
  double measured_cost_ = 0;  // Extra seconds of a step when float32 was last too slow.
  std::array<std::optional<Timing>, 2> timings_;  // By the parity of the step.
  // Seconds of the latest exchanges.
  std::deque<double> quantized_;
  std::deque<double> float32_;
};

}  // namespace paceline::core::ps
