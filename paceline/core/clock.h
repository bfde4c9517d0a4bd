#pragma once

#include <chrono>
#include <utility>

#include "paceline/core/io.h"

// A frozen process (SIGSTOP, a paused container) has yet to read what its peers sent meanwhile.
// If its deadlines counted that time, it would give up on healthy peers (ADR 35).
namespace paceline::core {

// Turns a driver's real time into a role's time, which leaves out each freeze. A process was frozen
// if it has made no step for longer than `tolerance` although its tick was due. So an idle role is
// never frozen, and neither is a busy one that still takes inputs.
//
// Invariant: the role's time never goes back, and never runs faster than the real time.
class Clock {
 public:
  explicit Clock(Duration tolerance = std::chrono::milliseconds(250)) : tolerance_(tolerance) {}

  // Steps the role, after Resumed if a freeze has just ended. The timers in the result are in real
  // time. `spare` is empty, or the Outputs whose memory the role reuses.
  template <typename Role, typename... Spare>
  Outputs step(Role& role, Time real, const Input& input, Spare&&... spare) {
    const Duration freeze = advance(real);
    Outputs resumed = freeze > Duration{} ? role.step(from_real(real), Resumed{freeze}) : Outputs{};
    Outputs outputs = role.step(from_real(real), input, std::forward<Spare>(spare)...);
    outputs.insert(outputs.begin(), resumed.begin(), resumed.end());
    follow_timers(input, outputs);
    return outputs;
  }

  // An agent has other inputs and outputs. It calls these two before and after each step.
  Duration advance(Time real);  // Returns freeze_until(real), and leaves it out from now on.
  void expect_tick(Time real) { due_ = real; }

  Duration freeze_until(Time real) const;  // 0 if a step at this time would be punctual.
  Time from_real(Time real) const { return real - frozen_; }
  Time to_real(Time time) const;  // Time::min() and Time::max() stay as they are.

 private:
  void follow_timers(const Input& input, Outputs& outputs);

  Duration tolerance_;
  Duration frozen_{};  // Sum of all freezes.
  // Both are real times.
  Time stepped_{};
  Time due_ = Time::max();
};

}  // namespace paceline::core
