#include "paceline/lockstep/coordinator/state/links.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

constexpr double kFirstProbe = 8U << 10U;  // bytes
constexpr double kMinProbe = 512U << 10U;  // A link may let a short burst pass at once.
constexpr double kMaxProbe = 8U << 20U;
constexpr double kLongProbe = 0.2;            // seconds
constexpr double kMinSecondsPerByte = 1e-12;  // For a probe that has taken no time.
constexpr double kQueuedSeconds = 0.025;
constexpr double kAgreement = 1.5;  // Largest ratio of two rates that confirm each other.
constexpr Duration kMinProbePause = std::chrono::seconds(5);
constexpr int kPauseOverProbes = 33;
constexpr std::uint32_t kMaxProbeDoublings = 3;
constexpr Duration kMaxProbeWait = std::chrono::seconds(5);

}  // namespace

void Links::add_measured(WorkerId worker, const core::Machine& host) {
  const Link link{host.round_trip, 1 / static_cast<double>(host.bytes_per_second)};
  known_[worker] = {link, link};
}

void Links::measure(WorkerId worker, bool is_urgent) {
  known_.erase(worker);
  waiting_[worker] = out_.now() + (is_urgent ? Duration{} : kMaxProbeWait);
  start_probes();
}

void Links::confirm(WorkerId worker, std::size_t model_bytes) {
  const Link link = of(worker);
  if (!is_known(worker) || link.is_long() || link.seconds(kMaxProbe) > kGraceSeconds / 2) return;
  if (link.seconds(static_cast<double>(model_bytes)) < kGraceSeconds / 2) return;
  waiting_[worker] = out_.now() + kMaxProbeWait;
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
    probe(worker, {out_.now()});
  }
}

void Links::review(WorkerId worker, bool is_busy) {
  if (is_known(worker) && open_.empty() && out_.now() >= known_[worker].due)
    probe(worker, {out_.now(), is_busy});
}

void Links::slow_down(WorkerId worker, double factor) {
  if (!is_known(worker)) return;
  Known& known = known_[worker];
  known.link.seconds_per_byte = std::min(known.link.seconds_per_byte * factor, 1.0);
  known.link.source = Link::Source::Exchanges;
  known.last = known.link;
}

void Links::probe(WorkerId worker, Probing probing) {
  probing.number = ++probes_;
  probing.sent = out_.now();
  open_[worker] = probing;
  const MutablePayload payload = probing.bytes > 0 ? pool_.take(probing.bytes) : nullptr;
  if (payload) std::ranges::fill(payload->bytes(), std::byte{0});
  out_.send(worker_node(worker), protocol::Probe{probes_}, payload);
}

void Links::repeat_probes() {
  for (const auto& [worker, probing] : open_) probe(worker, {out_.now(), probing.is_busy});
}

void Links::grow(WorkerId worker, Probing probing, double bytes) {
  probing.previous_bytes = std::exchange(probing.bytes, static_cast<std::size_t>(bytes));
  probing.previous_seconds = std::exchange(probing.seconds, HUGE_VAL);
  probe(worker, probing);
}

// The probes grow until one takes long enough to show the bandwidth. Each goes down and then up.
// The worker may only have been busy, so two probes must agree.
bool Links::take(WorkerId worker, const protocol::Probe& answer, std::size_t model_bytes) {
  if (!open_.contains(worker) || open_.at(worker).number != answer.number) return false;
  Probing last = open_.extract(worker).mapped();
  const double seconds = to_seconds(out_.now() - last.sent);
  const bool is_repeated = last.seconds <= kAgreement * seconds;
  last.seconds = std::min(last.seconds, seconds);
  last.round_trip = last.is_busy ? of(worker).round_trip : std::min(last.round_trip, seconds);
  const auto bytes = static_cast<double>(last.bytes);
  const double max_probe = std::clamp(static_cast<double>(model_bytes), kMinProbe, kMaxProbe);
  const double transfer = std::max(last.seconds - last.round_trip, 1e-9);
  const double before = last.previous_seconds - last.round_trip;
  const double expected = before * bytes / std::max(1.0, static_cast<double>(last.previous_bytes));
  // A probe must outlast the round trips in which TCP widens its window in both directions.
  const double long_probe = std::max(kLongProbe, core::kSlowStartRoundTrips * last.round_trip);
  if (last.bytes == 0) {
    const double first = is_known(worker) ? long_probe / 6 / of(worker).seconds_per_byte : 0;
    grow(worker, last, std::clamp(first, kFirstProbe, max_probe / 4));
  } else if (last.previous_bytes == 0 || (transfer < long_probe && 2 * bytes <= max_probe)) {
    grow(worker, last,
         std::min(max_probe, bytes * std::clamp(1.2 * long_probe / transfer, 2.0, 4.0)));
  } else if (!is_repeated && transfer > kAgreement * expected * (before < long_probe ? 1 : 2)) {
    probe(worker, last);
  } else {
    return conclude(worker, last);
  }
  return false;
}

bool Links::conclude(WorkerId worker, const Probing& last) {
  // A rate limiter may let the first bytes of each probe pass at once. That shortens two probes by
  // the same time, so the difference between them shows the sustained bandwidth.
  const double added = static_cast<double>(last.bytes - last.previous_bytes);
  const double twice = std::max((last.seconds - last.round_trip) / static_cast<double>(last.bytes),
                                (last.seconds - last.previous_seconds) / added);
  const Link found{last.round_trip, std::max(twice / 2, kMinSecondsPerByte)};
  out_.log(core::Level::Info, cat("the link of worker ", worker, " has a round trip of ",
                                  fixed(1e3 * found.round_trip, 1), " ms and carries ",
                                  fixed(8e-6 / found.seconds_per_byte, 2), " Mbit/s"));
  start_probes();
  if (known_.try_emplace(worker, Known{found, found}).second) return false;
  Known& known = known_[worker];
  const Link other = last.is_busy ? known.link : known.last;
  const double per_byte = std::min(found.seconds_per_byte, other.seconds_per_byte);
  const double gain = known.link.seconds_per_byte / per_byte;
  known.link = {std::min(found.round_trip, other.round_trip), per_byte};
  known.last = last.is_busy ? known.link : found;
  const Duration pause = kPauseOverProbes * (out_.now() - last.began) * (std::ssize(known_) - 1);
  const int backoff = 1 << std::min(known.reviews++, kMaxProbeDoublings);
  known.due = out_.now() + std::max(backoff * kMinProbePause, pause);
  return gain > kAgreement || gain < 1 / kAgreement;
}

// The window keeps the link full. A larger one would only make heartbeats and means wait longer.
std::uint64_t Links::window_bytes(WorkerId worker) const {
  const Link own = of(worker);
  return static_cast<std::uint64_t>((2 * own.round_trip + kQueuedSeconds) / own.seconds_per_byte);
}

}  // namespace paceline::lockstep
