#include "paceline/core/lockstep/worker/stopwatch.h"

#include <algorithm>

namespace paceline::core::lockstep {

void Stopwatch::tick(Time now) {
  const Time last = std::exchange(ticked_, now);
  if (!since_) return;
  const Duration passed = now - *std::exchange(since_, now);
  if (now - last <= std::chrono::seconds(1)) lap_.seconds += to_seconds(passed);
}

void Stopwatch::stop(Time now) {
  tick(now);
  since_.reset();
}

// The first step of a size has no excess, because the script alone would not have that size.
void Stopwatch::end_lap(Time now, double seconds) {
  stop(now);
  Lap lap = std::exchange(lap_, {});
  lap.seconds = std::min(lap.seconds, seconds);
  if (!lap.step) {
    side_seconds_ += lap.seconds;
    return;
  }
  const auto [step, units] = *lap.step;
  timer_.observe(units, lap.seconds);
  if (usual_.size() > sync::kSizesRemembered) usual_.clear();
  usual_[units].add(lap.seconds);
  lap.excess = lap.seconds - usual_[units].value();
  if (++steps_ == 2 && units >= last_.step->second) {  // The first step has warmed up.
    side_seconds_ += std::max(0.0, last_.seconds - lap.seconds);
  } else if (last_.step && last_.step->first == step) {  // A repeated step counts once.
    side_seconds_ -= last_.excess;
    lap.excess = std::max(lap.excess, last_.excess);
  }
  side_seconds_ += lap.excess;
  last_ = lap;
}

protocol::Report::ScriptTimes Stopwatch::times(std::uint64_t batch_units) const {
  const auto nanoseconds = [](double seconds) {
    return static_cast<std::uint64_t>(from_seconds(std::clamp(seconds, 0.0, 1e9)).count());
  };
  const sync::StepTime step = timer_.model().value_or(sync::StepTime{});
  return {nanoseconds(step.fixed), nanoseconds(step.of(batch_units) - step.fixed),
          nanoseconds(side_seconds_)};
}

}  // namespace paceline::core::lockstep
