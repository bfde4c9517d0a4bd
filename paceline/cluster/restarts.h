#pragma once

#include <cstdint>
#include <optional>

#include "paceline/base/time.h"

namespace paceline::cluster {

// All POSIX systems give these signals the same numbers.
inline constexpr int kSigKill = 9;
inline constexpr int kSigTerm = 15;

// Restarts decides when a dead process starts again. Crashes have one budget, and their pauses
// grow. Kills from outside, as on a machine that is short of memory, have a larger budget.
class Restarts {
 public:
  // The process may crash `max_crashes` times in a row. With 0 it never restarts.
  explicit Restarts(std::uint32_t max_crashes) : max_crashes_(max_crashes) {}

  // `signal` has ended the process, or is 0. Returns when it restarts, or null if it does not.
  std::optional<Time> after_death(Time now, int signal);
  // An error of the device is a crash that time does not forgive. Otherwise a lone worker could go
  // back to its checkpoint and fail at the same step without end.
  std::optional<Time> after_device_failure(Time now);

 private:
  std::uint64_t max_crashes_;
  std::uint64_t crashes_ = 0;
  std::uint64_t kills_ = 0;
  std::uint64_t device_failures_ = 0;
  Time last_{};  // Time at which the process last ended.
};

}  // namespace paceline::cluster
