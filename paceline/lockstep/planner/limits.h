#pragma once

#include <cstddef>
#include <cstdint>

// The limits that several of the planner's rules share (docs/explanation/planner.md).
namespace paceline::lockstep {

// Minimum speed-up for which the run changes its mode, its workers or its route.
inline constexpr double kMinGain = 1.07;
// Slowdown from which a worker or a link is unlike another.
inline constexpr double kFarSlower = 3;
inline constexpr double kMinSpeed = 0.08;  // A slower worker is hopeless. The fastest has speed 1.
// Seconds that a busy host may add to any step or message, so they show nothing.
inline constexpr double kNoiseSeconds = 0.05;
inline constexpr double kGraceSeconds = 0.7;  // Longest wait for a worker whose speed is unknown.
// Time for which another mode or other workers must seem better before the plan changes. So a short
// load peak on one host changes nothing.
inline constexpr double kHysteresisSeconds = 2;
// Maximum number of workers that may wait for the whole batch of one worker more than once.
inline constexpr std::size_t kFewWorkers = 4;

inline constexpr std::uint64_t kFewSteps = 3;     // Steps that give a first median.
inline constexpr std::uint64_t kTrialSteps = 10;  // Steps that give a time on which the run relies.
// Pause before the run tries or checks something again, relative to the time that this costs.
inline constexpr double kBackoffFactor = 50;
inline constexpr std::uint32_t kMaxDoublings = 7;  // of a pause

}  // namespace paceline::lockstep
