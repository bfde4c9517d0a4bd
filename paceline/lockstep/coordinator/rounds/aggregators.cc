#include "paceline/lockstep/coordinator/rounds/aggregators.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

constexpr Duration kFirstPause = std::chrono::seconds(10);
constexpr std::uint32_t kMaxPauseDoublings = 6;
constexpr Duration kPauseExpiry = std::chrono::minutes(20);  // after the end of the last pause
constexpr Duration kMinExchangeTimeout = std::chrono::seconds(10);
constexpr double kTimeoutOverEstimate = 5;

}  // namespace

void Aggregators::pause(NodeId aggregator, const std::string& why) {
  const auto [entry, is_first] = pauses_.try_emplace(aggregator);
  Pause& pause = entry->second;
  if (!is_first && out_.now() < pause.until) return;
  const bool is_forgiven = is_first || out_.now() - pause.until > kPauseExpiry;
  pause.doublings = is_forgiven ? 0 : std::min(pause.doublings + 1, kMaxPauseDoublings);
  const Duration length = kFirstPause * (1 << pause.doublings);
  pause.until = out_.now() + length;
  out_.log(core::Level::Info, cat("the run goes on without aggregator ", aggregator.index, " for ",
                                  seconds_text(length), ", because ", why));
}

std::vector<core::Machine> Aggregators::usable(std::vector<core::Machine> machines) const {
  for (core::Machine& machine : machines) {
    std::erase_if(machine.servers, [&](std::uint32_t server) {
      const auto pause = pauses_.find(server_node(server));
      return !machine.is_present || (pause != pauses_.end() && out_.now() < pause->second.until);
    });
  }
  return machines;
}

// The links may be much slower than they seemed. So a run that has had to give up waits longer.
Duration Aggregators::timeout(double seconds) const {
  std::uint32_t failures = 0;
  for (const auto& [aggregator, pause] : pauses_) {
    if (out_.now() - pause.until < kPauseExpiry) failures = std::max(failures, pause.doublings + 1);
  }
  return kMinExchangeTimeout +
         from_seconds(std::min(kTimeoutOverEstimate * seconds * (1U << failures), 1e6));
}

}  // namespace paceline::lockstep
