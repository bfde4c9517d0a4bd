#include "paceline/cluster/restarts.h"

#include <algorithm>
#include <chrono>
#include <utility>

namespace paceline::cluster {

std::optional<Time> Restarts::after_death(Time now, int signal) {
  constexpr auto kLongAgo = std::chrono::minutes(10);  // Time after which the budgets are reset.
  constexpr std::uint64_t kKillsForACrash = 20;
  if (now - std::exchange(last_, now) > kLongAgo) crashes_ = kills_ = 0;
  const bool is_kill = signal == kSigKill || signal == kSigTerm;
  const std::uint64_t tries = is_kill ? ++kills_ : ++crashes_;
  if (tries > (is_kill ? kKillsForACrash * max_crashes_ : max_crashes_)) return std::nullopt;
  const std::uint64_t doublings = is_kill ? 0 : std::min<std::uint64_t>(tries - 1, 6);
  return now + std::chrono::seconds(1U << doublings);
}

std::optional<Time> Restarts::after_device_failure(Time now) {
  return ++device_failures_ > max_crashes_ ? std::nullopt : after_death(now, 0);
}

}  // namespace paceline::cluster
