#pragma once

#include <chrono>
#include <cstdint>
#include <limits>

#include "paceline/base/time.h"

namespace paceline::sync {

// Bounds for all inputs of predictions. So no event and no option can make a prediction overflow
// Time, or take unbounded memory or time.
inline constexpr Time kLatest{std::int64_t{1} << 62};              // 146 years
inline constexpr Duration kMaxInterval = std::chrono::hours(100);  // Longer steps are clamped.
inline constexpr std::uint32_t kMaxAhead = 10'000;                 // steps
// Bound for every other number in an option.
inline constexpr std::uint32_t kMaxCount = 1'000'000;

static_assert(kMaxInterval.count() < (std::numeric_limits<std::int64_t>::max() - kLatest.count()) /
                                         (std::int64_t{kMaxAhead} + 1));

}  // namespace paceline::sync
