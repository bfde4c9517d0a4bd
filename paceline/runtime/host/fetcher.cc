#include "paceline/runtime/host/fetcher.h"

#include <algorithm>
#include <utility>

#include "paceline/runtime/client/control.h"

namespace paceline::runtime {
namespace {

constexpr Duration kFetchEvery = std::chrono::seconds(1);
// Pause between two long polls, which is multiplied by the number of followers. The first step
// waits only briefly for other hosts, so with the usual pause even an equal host would miss it.
constexpr double kLongPollPauseSeconds = 0.025;
constexpr Duration kStatsEvery = std::chrono::seconds(5);
constexpr Duration kFetchTimeout = std::chrono::seconds(30);
constexpr Duration kLastFetchTimeout = std::chrono::milliseconds(500);
constexpr double kShareOfLink = 0.02;    // For the frames of all followers together.
constexpr double kFetchesPerSecond = 8;  // For all unwatched hosts. Each costs a TLS handshake.
constexpr double kLongestRestSeconds = 60;
constexpr double kHandshakeBytes = 1500;
constexpr std::uint64_t kMinSpeedForHistory = 64'000;  // bytes per second

// A host measures its link when it joins, so the first host has no speed.
std::uint64_t speed_between(const cluster::Offer& one, const cluster::Offer& other) {
  const auto [low, high] = std::minmax(one.bytes_per_second, other.bytes_per_second);
  return low > 0 ? low : high;
}

// The first hosts are the likely next leaders, and the main script logs the run to its trackers.
std::optional<Ranks> ranks_to_fetch(const cluster::ClusterMap& map, const cluster::Host& self) {
  constexpr std::ptrdiff_t kHostsWithAllWorkers = 8;
  const auto earlier = std::ranges::count_if(map.hosts, [&](const cluster::Host& host) {
    return host.id < self.id && host.presence == cluster::Presence::Active;
  });
  const Ranks own{self.first_worker, self.offer.workers};
  if (earlier < kHostsWithAllWorkers || own.has(map.main_worker)) return std::nullopt;
  return own;
}

}  // namespace

Fetcher::Fetcher(net::Identity identity, Needs needs, std::function<void(News)> on_news)
    : identity_(std::move(identity)),
      on_news_(std::move(on_news)),
      needs_(needs),
      thread_([this](const std::stop_token& stop) { keep_fetching(stop); }) {}

void Fetcher::see(const View& view, const monitoring::Frame& known) {
  const cluster::Host* const leader = view.map->find(view.map->leader);
  const cluster::Host* const self = view.map->find(view.self);
  Source source;
  if (leader != nullptr && self != nullptr && leader != self) {
    // Each host that may lead needs the statistics. Of two hosts, that includes one behind NAT.
    source = {view.address_of(leader->id), leader->offer.key,
              self->is_trusted && (self->votes || !self->offer.address.empty()),
              speed_between(self->offer, leader->offer), ranks_to_fetch(*view.map, *self)};
    followers_ = static_cast<double>(view.map->hosts.size() - 1);
  }
  std::stop_source former;
  {
    const MutexLock lock(mutex_);
    if (std::exchange(source_, source) == source) return;
    known_ = known;
    std::swap(is_stale_, former);
  }
  former.request_stop();
  changed_.notify_all();
}

void Fetcher::refresh() {
  const MutexLock lock(mutex_);
  is_wanted_ = true;
  changed_.notify_all();
}

void Fetcher::watch_all_workers() {
  if (!is_watched_.exchange(true)) refresh();
}

void Fetcher::finish() {
  thread_.request_stop();
  if (thread_.joinable()) thread_.join();
}

// Each round of the outer loop serves one leader.
void Fetcher::keep_fetching(const std::stop_token& stop) {
  while (!stop.stop_requested()) {
    Source source;
    FrameReader reader;
    std::stop_source is_over;
    {
      const MutexLock lock(mutex_);
      source = source_;
      reader = FrameReader(known_);
      is_over = is_stale_;
    }
    const std::stop_callback on_stop(stop, [&] { is_over.request_stop(); });
    stats_due_ = {};
    while (!is_over.stop_requested()) {
      is_wanted_ = false;
      const Duration pause = fetch(source, reader, kFetchTimeout, is_over.get_token());
      const MutexLock lock(mutex_);
      changed_.wait_for(mutex_, is_over.get_token(), pause, [this] { return is_wanted_.load(); });
    }
    if (!stop.stop_requested()) continue;
    needs_ = {};
    stats_due_ = {};
    fetch(source, reader, kLastFetchTimeout, {});
  }
}

// Returns the pause before the next request.
Duration Fetcher::fetch(const Source& source, FrameReader& reader, Duration timeout,
                        const std::stop_token& stop) {
  if (source.address.empty()) return std::chrono::hours(1);
  const net::Credentials credentials{.identity = identity_, .peer_key = source.key};
  const std::uint64_t speed = source.bytes_per_second;
  const std::optional<Ranks> only = is_watched_ ? std::nullopt : source.only;
  // Without the history, the curves begin later. It has all workers.
  if (!only && std::exchange(needs_.history, false) &&
      (speed == 0 || speed >= kMinSpeedForHistory)) {
    auto history = ask_host(source.address, credentials, AskHistory{}, timeout, stop);
    if (history && !history->contains("redirect")) {
      on_news_({.history = std::move(*history)});
      reader = FrameReader();  // The history may end before the frames that it replaces.
    }
  }
  const auto asked = std::chrono::steady_clock::now();
  // This host's scripts also wait for its first status.
  const AskFrames request{reader.question(speed, only), source.wants_stats && asked >= stats_due_,
                          needs_.batching && has_status_};
  const auto answer = ask_host(source.address, credentials, request, timeout, stop);
  if (!answer) return kFetchEvery;
  FrameReader::News read = reader.read(*answer);
  const Duration took = std::chrono::steady_clock::now() - asked;
  // The request's time includes round trips, and the link may be faster than it has seemed.
  const double bytes = kHandshakeBytes + static_cast<double>(monitoring::json_line(*answer).size());
  const double busy =
      speed > 0 ? std::min(to_seconds(took), bytes / static_cast<double>(speed)) : 0;
  const double rest =
      read.frames.empty() ? 0 : std::min(busy * followers_ / kShareOfLink, kLongestRestSeconds);
  if (!read.frames.empty()) {
    has_status_ = true;
    needs_.batching &= lacks_batching(read.frames.back().status);
  }
  const Duration min_pause =
      needs_.batching ? std::min(kFetchEvery, from_seconds(kLongPollPauseSeconds * followers_))
                      : std::max(kFetchEvery, from_seconds(rest));
  // A long poll spends most of its time waiting, and not on the link.
  const Duration on_link = request.awaits_batching ? from_seconds(busy) : took;
  const Duration turn = from_seconds(only && !needs_.batching ? followers_ / kFetchesPerSecond : 0);
  const Duration pause = std::max({min_pause, read.pause, 4 * on_link, turn});
  News news{.frames = std::move(read.frames), .delay = std::max(pause - kFetchEvery, Duration{})};
  if (auto stats = parse_stats(monitoring::text(*answer, "stats"))) {
    // Before the training, the next leader must know each choice that the coordinator makes.
    if (stats->phase == core::Phase::Training)
      stats_due_ = asked + std::max(kStatsEvery, 3 * pause);
    news.stats = std::move(*stats);
  }
  on_news_(std::move(news));
  return pause;
}

core::RunStats in_own_time(core::RunStats stats, Time now) {
  constexpr Time kFar = Time::max() / 4;  // Bound for times that another host has sent.
  const Duration shift = now - std::clamp(stats.now, -kFar, kFar);
  const bool has_begun = stats.training || stats.started != Time{};
  for (Time* time : {&stats.started, &stats.last_applied, &stats.supplied_until, &stats.now}) {
    *time = std::clamp(*time, -kFar, kFar) + shift;
  }
  if (!has_begun) stats.started = stats.last_applied = stats.supplied_until = {};
  return stats;
}

}  // namespace paceline::runtime
