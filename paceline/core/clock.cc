#include "paceline/core/clock.h"

#include <algorithm>

namespace paceline::core {

// The freeze may have begun right after the last step. A moment of it counts, so that the steps
// before and after it have different times.
Duration Clock::freeze_until(Time real) const {
  if (real - tolerance_ <= std::max(due_, stepped_)) return {};
  return real - stepped_ - tolerance_ / 100;
}

Duration Clock::advance(Time real) {
  const Duration freeze = freeze_until(real);
  frozen_ += freeze;
  stepped_ = real;
  return freeze;
}

Time Clock::to_real(Time time) const {
  return time == Time::min() || time == Time::max() ? time : time + frozen_;
}

void Clock::follow_timers(const Input& input, Outputs& outputs) {
  const auto* const fired = std::get_if<TimerFired>(&input);
  if (fired != nullptr && fired->id == TimerId::Tick) due_ = Time::max();
  for (Output& output : outputs) {
    auto* const timer = std::get_if<SetTimer>(&output);
    if (timer == nullptr) continue;
    timer->at = to_real(timer->at);
    if (timer->id == TimerId::Tick) due_ = timer->at;
  }
}

}  // namespace paceline::core
