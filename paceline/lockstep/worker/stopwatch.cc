#include "paceline/lockstep/worker/stopwatch.h"

#include <algorithm>
#include <utility>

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

void Stopwatch::begin_step(std::uint64_t step, std::span<const protocol::Range> parts) {
  lap_ = {.step = step};
  for (const protocol::Range& part : parts) lap_.units += part.count;
  lap_.is_whole = parts.size() == 1 && lap_.units == units_ && parts[0].begin % units_ == 0;
}

void Stopwatch::end_lap(Time now, double seconds, Duration age) {
  stop(now);
  Lap lap = std::exchange(lap_, {});
  const bool is_between_phases = !first_asked_ && !is_first_phase_ && std::isfinite(seconds);
  lap.seconds = is_between_phases ? seconds : std::min(lap.seconds, seconds);
  first_asked_ = first_asked_.value_or(now - age);
  last_asked_ = now;
  own_seconds_ += lap.own_seconds();
  if (!lap.step) side_seconds_ += lap.seconds;
  if (lap.units > 0) count_step(lap);
}

void Stopwatch::count_saved(double seconds) {
  side_seconds_ += seconds;
  own_seconds_ += seconds;
}

void Stopwatch::count_step(Lap lap) {
  constexpr std::uint64_t kEarlySteps = 16;  // Later steps say little about the first one.
  if (++steps_ == 1) {
    first_ = lap;
    return;
  }
  lap.usual = lap.is_whole ? time_whole(lap) : time_part(lap);
  if (lap.usual == 0) return;
  lap.excess = lap.seconds - lap.usual;
  if (!lap.is_complete) lap.excess = std::max(lap.excess, 0.0);
  if (last_.step == lap.step) {  // A repeated step counts once.
    side_seconds_ -= last_.excess;
    lap.excess = std::max(lap.excess, last_.excess);
  }
  side_seconds_ += lap.excess;
  last_ = lap;
  if (first_.is_whole && steps_ <= kEarlySteps)
    first_.excess =
        first_.seconds - (whole_steps_ > 0 ? whole_.value() : lap.usual / share_of(lap));
}

// A run may have only one whole step. If that takes far longer than all its parts together, the
// script has also validated, compiled or stalled in it, and the step is not timed.
double Stopwatch::time_whole(const Lap& lap) {
  constexpr double kMaxOverParts = 1.5;
  const double parts = last_.step && !last_.is_whole ? last_.usual / share_of(last_) : HUGE_VAL;
  if (lap.seconds > kMaxOverParts * parts) return parts;
  if (lap.is_complete) {
    whole_.add(lap.seconds);
    ++whole_steps_;
  }
  return whole_.value();
}

// Returns the usual time of a part of this size. The first step of a new size may compile. That
// does not count as side work, because the script alone would never have that size.
double Stopwatch::time_part(const Lap& lap) {
  if (parts_.size() > sync::kSizesRemembered) parts_.clear();
  sync::MovingMedian& usual = parts_[lap.units];
  if (lap.is_complete) {
    usual.add(lap.seconds);
    part_seconds_ += usual.value();
    part_shares_ += share_of(lap);
  }
  return usual.value();
}

double Stopwatch::share_of(const Lap& lap) const {
  return static_cast<double>(lap.units) / static_cast<double>(units_);
}

protocol::Report::ScriptTimes Stopwatch::times(Time now) const {
  const auto nanoseconds = [](double seconds) {
    return static_cast<std::uint64_t>(from_seconds(std::clamp(seconds, 0.0, 1e9)).count());
  };
  const double fixed = whole_steps_ > 0 ? part_seconds_ - part_shares_ * whole_.value() : 0;
  // A run that shares its steps has few whole ones, and an audit may have slowed them. A whole step
  // takes no longer than its parts together, which the script has made far more often.
  double whole = whole_.value();
  if (!last_.is_whole && part_shares_ > 0) whole = std::min(whole, part_seconds_ / part_shares_);
  Lap open = lap_;
  open.seconds += to_seconds(now - since_.value_or(now));
  return {.whole_steps = whole_steps_,
          .whole_nanoseconds = nanoseconds(whole),
          .warm_up_nanoseconds = nanoseconds(first_.excess),
          .side_nanoseconds = nanoseconds(side_seconds_),
          .fixed_nanoseconds = nanoseconds(fixed),
          .own_nanoseconds = nanoseconds(own_seconds_ + open.own_seconds()),
          .since_first_nanoseconds = nanoseconds(to_seconds(now - first_asked_.value_or(now))),
          .since_last_nanoseconds = nanoseconds(to_seconds(now - last_asked_))};
}

}  // namespace paceline::core::lockstep
