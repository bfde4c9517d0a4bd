#include "paceline/parameter_server/coordinator/link_estimates.h"

#include <algorithm>
#include <cmath>
#include <vector>

namespace paceline::parameter_server {

// Bytes arrive in pieces, and the time of the first piece is unknown. The receiver may also have
// begun to read a little late.
void LinkEstimates::Transfers::add(const protocol::Arrival& arrival) {
  constexpr std::uint64_t kPieceBytes = 32U << 10U;
  constexpr double kLateSeconds = 0.003;
  constexpr std::size_t kRemembered = 32;
  if (arrival.bytes < 4 * kPieceBytes || arrival.nanoseconds == 0) return;
  if (recent_.size() == kRemembered) recent_.pop_front();
  const double seconds = to_seconds(core::duration_of(arrival.nanoseconds)) + kLateSeconds;
  recent_.push_back({static_cast<double>(arrival.bytes - kPieceBytes) / seconds, seconds});
}

// Most errors make a transfer seem slow: it waits for TCP's window, or for another worker. A few
// make it seem fast, because the receiver has begun to read late. So the 87th percentile of the
// rates counts.
double LinkEstimates::Transfers::correct(const core::LinkStats& link) const {
  constexpr std::size_t kMinTransfers = 5;
  constexpr double kBusySeconds = 0.03;  // Delay that a busy host may add.
  if (recent_.size() < kMinTransfers) return link.bytes_per_second;
  std::vector<Transfer> sorted(recent_.begin(), recent_.end());
  std::ranges::sort(sorted, {}, &Transfer::bytes_per_second);
  const Transfer& fast = sorted[7 * (sorted.size() - 1) / 8];
  const bool is_short = fast.seconds < core::kSlowStartRoundTrips * link.round_trip + kBusySeconds;
  return std::max(fast.bytes_per_second, is_short ? link.bytes_per_second : 0);
}

// A host measures the path to the leader, so the first host has no figures of its own.
std::optional<core::LinkStats> LinkEstimates::measured_by_hosts(WorkerId worker) const {
  const core::Machine* const own = machines_.of(worker);
  core::LinkStats slowest{.bytes_per_second = HUGE_VAL};
  for (const core::Machine& other : machines_.all()) {
    if (own == nullptr || &other == own || other.servers.empty()) continue;
    for (const core::Machine* end : {own, &other}) {
      if (end->bytes_per_second == 0) continue;
      slowest.round_trip = std::max(slowest.round_trip, end->round_trip);
      slowest.bytes_per_second =
          std::min(slowest.bytes_per_second, static_cast<double>(end->bytes_per_second));
    }
  }
  return std::isfinite(slowest.bytes_per_second) ? std::optional(slowest) : std::nullopt;
}

void LinkEstimates::joined(WorkerId worker) {
  directions_.erase(worker);
  stats_.workers[worker.value].link = measured_by_hosts(worker);
}

void LinkEstimates::pushed(WorkerId worker, const protocol::Arrival& push) {
  if (stats_.workers[worker.value].link) directions_[worker].up.add(push);
}

void LinkEstimates::pulled(WorkerId worker, const protocol::Arrival& pull) {
  std::optional<core::LinkStats>& link = stats_.workers[worker.value].link;
  if (!link) return;
  auto& [up, down] = directions_[worker];
  down.add(pull);
  link->bytes_per_second = std::min(up.correct(*link), down.correct(*link));
}

}  // namespace paceline::parameter_server
