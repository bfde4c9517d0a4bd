#include "paceline/core/lockstep/coordinator/links.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::size_t kFirstProbe = 8U << 10U;    // bytes
constexpr std::size_t kLeastProbe = 512U << 10U;  // A link may let a short burst pass at once.
constexpr std::size_t kLargestProbe = 8U << 20U;
constexpr double kLongProbe = 0.2;  // seconds
constexpr double kVeryLongProbe = 3;
constexpr double kSuddenSlowdown = 3;  // Ratio of two probes' seconds for each byte.
constexpr double kQueuedSeconds = 0.025;
constexpr Duration kLongestWaitForProbe = std::chrono::seconds(5);

}  // namespace

void Links::measure(WorkerId worker, bool is_urgent) {
  known_.erase(worker);
  waiting_[worker] = out_.now() + (is_urgent ? Duration{} : kLongestWaitForProbe);
  start_probes();
}

void Links::cancel(WorkerId worker) {
  waiting_.erase(worker);
  open_.erase(worker);
}

// The workers take turns. Probes that share the coordinator's link make some of the equal links
// seem far slower than the others, and those hosts would get no slice of an exchange.
void Links::start_probes() {
  for (const auto& [worker, deadline] : std::map(waiting_)) {
    if (!open_.empty() && out_.now() < deadline) continue;
    waiting_.erase(worker);
    probe(worker, {});
  }
}

void Links::probe(WorkerId worker, Probing probing) {
  PACELINE_CHECK(!is_known(worker), "a link is unknown while it is probed");
  probing.number = ++probes_;
  probing.sent = out_.now();
  open_[worker] = probing;
  const MutablePayload payload = probing.bytes > 0 ? pool_.take(probing.bytes) : nullptr;
  if (payload) std::ranges::fill(payload->bytes(), std::byte{0});
  out_.send(worker_node(worker), protocol::Probe{probes_}, payload);
}

void Links::repeat_probes() {
  for (const auto& [worker, probing] : open_) probe(worker, {});
}

// The probes grow until one takes long enough to show the bandwidth. Each goes down and then up.
// A sudden slowdown needs another probe, because the worker may only have been busy.
void Links::take(WorkerId worker, const protocol::Probe& answer, std::size_t model_bytes) {
  if (!open_.contains(worker) || open_.at(worker).number != answer.number) return;
  const Probing last = open_.extract(worker).mapped();
  const double seconds = to_seconds(out_.now() - last.sent);
  if (last.bytes == 0) return probe(worker, {kFirstProbe, seconds, 0, seconds});
  const double round_trip = std::min(last.round_trip, seconds);
  const double transfer = seconds - round_trip;
  const bool is_short = transfer < (last.bytes == kFirstProbe ? kVeryLongProbe : kLongProbe);
  const bool is_sudden =
      last.previous_bytes > 0 &&
      transfer * static_cast<double>(last.previous_bytes) >
          kSuddenSlowdown * (last.previous_seconds - round_trip) * static_cast<double>(last.bytes);
  if (is_short ? last.bytes < std::clamp(model_bytes, kLeastProbe, kLargestProbe)
               : is_sudden && last.bytes < kLargestProbe) {
    const std::size_t next = std::min((transfer < kLongProbe ? 4 : 2) * last.bytes, kLargestProbe);
    return probe(worker, {next, round_trip, last.bytes, seconds});
  }
  // A burst shortens two probes by the same time, so their difference is free of it.
  const double added = static_cast<double>(last.bytes - last.previous_bytes);
  const double per_byte = std::max(transfer / static_cast<double>(last.bytes),
                                   (seconds - last.previous_seconds) / added) /
                          2;
  known_[worker] = {round_trip, std::max(per_byte, Link{}.seconds_per_byte)};
  out_.log(Level::Info,
           cat("the link of worker ", worker, " has a round trip of ", fixed(1e3 * round_trip, 1),
               " ms and carries ", fixed(8e-6 / of(worker).seconds_per_byte, 2), " Mbit/s"));
  start_probes();
}

// The window keeps the link full. A larger one would only make heartbeats and means wait longer.
std::uint64_t Links::window_bytes(WorkerId worker) const {
  const Link own = of(worker);
  return static_cast<std::uint64_t>((2 * own.round_trip + kQueuedSeconds) / own.seconds_per_byte);
}

}  // namespace paceline::core::lockstep
