#pragma once

#include <chrono>
#include <cstdint>

namespace paceline {

// Times are integers, so that no rounding ever decides an order.
using Duration = std::chrono::nanoseconds;

// Time counts from the start of the run. It is real in runtime/ and virtual in sim/. Pure code gets
// the time with each event and never reads a clock.
using Time = std::chrono::nanoseconds;

constexpr double to_seconds(Duration duration) {
  return static_cast<double>(duration.count()) * 1e-9;
}
// `seconds` must be finite and below 292 years, the range of int64 nanoseconds.
constexpr Duration from_seconds(double seconds) {
  return Duration{static_cast<std::int64_t>(seconds * 1e9 + (seconds < 0 ? -0.5 : 0.5))};
}

}  // namespace paceline
