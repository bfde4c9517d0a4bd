#pragma once

#include <array>
#include <cstdint>
#include <deque>
#include <optional>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"

namespace paceline::parameter_server {

// Checks whether one worker still needs quantization. The estimate of its link may be too low,
// because quantized transfers are short. The codec's kernels may also cost more time than the link
// saves. So the worker tries a few steps in float32 now and
// then, and keeps float32 as long as those steps are hardly slower. Failed trials cost about 1% of
// its time.
class LinkTrial {
 public:
  enum class State : std::uint8_t { Quantized, Trying, Float32 };

  // Extra seconds of one step in float32.
  struct Cost {
    double predicted = 0;  // From the link's bandwidth.
    double tolerated = 0;
    double latency = 0;  // Seconds of an exchange that neither bytes nor kernels explain.
  };

  // Returns the state for this step.
  State release(Time now, Step step, Cost cost);
  // Takes the seconds of the step's exchange (StepCosts), perhaps after the next release.
  void exchanged(Step step, double seconds);

 private:
  bool is_trial_due(Time now, Cost cost) const;
  void judge(Time now, Cost cost);

  State state_ = State::Quantized;
  std::optional<Time> quantized_since_;
  double measured_cost_ = 0;             // Extra seconds of a step when float32 was last too slow.
  std::array<bool, 2> was_quantized_{};  // By the parity of the step.
  // Seconds of the latest exchanges.
  std::deque<double> quantized_;
  std::deque<double> float32_;
};

}  // namespace paceline::parameter_server
