#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <thread>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/runtime/client/frame_log.h"
#include "paceline/runtime/host/view.h"

namespace paceline::runtime {

// A Fetcher gets the frames and statistics of whichever other host leads. So this host can show the
// run, and can go on with its counters if it leads next. It works on a thread of its own.
//
// If each host read about each worker, the cost would be quadratic. So most hosts of a large run
// get only the run's totals and their own workers, until somebody watches the run there.
class Fetcher {
 public:
  struct News {
    monitoring::Json history = {};  // Null except once, on a host that has joined.
    std::vector<monitoring::Frame> frames = {};
    std::optional<core::RunStats> stats = {};  // Its times are still those of the leader.
    Duration delay{};                          // Extra delay of the next news.
  };
  // What this host still lacks, besides the regular frames.
  struct Needs {
    bool history = false;   // The curves from the time before it joined.
    bool batching = false;  // The first script's batching, for which this host's scripts wait.
  };
  // The fetcher's thread calls `on_news`.
  Fetcher(net::Identity identity, Needs needs, std::function<void(News)> on_news);

  // `known` is the newest frame that this host has.
  void see(const View& view, const monitoring::Frame& known) PACELINE_EXCLUDES(mutex_);
  void refresh() PACELINE_EXCLUDES(mutex_);  // Ends the pause, which is long on a slow link.
  void watch_all_workers() PACELINE_EXCLUDES(mutex_);
  // Asks once more, briefly, for the run's last frame. It waits for the answer.
  void finish();

 private:
  struct Source {
    std::string address;  // Empty if there is nobody to ask.
    std::string key;
    bool wants_stats = false;
    std::uint64_t bytes_per_second = 0;  // Speed of the link. 0: unknown.
    std::optional<Ranks> only = {};      // Null for all workers.
    bool operator==(const Source&) const = default;
  };

  void keep_fetching(const std::stop_token& stop) PACELINE_EXCLUDES(mutex_);
  Duration fetch(const Source& source, FrameReader& reader, Duration timeout,
                 const std::stop_token& stop);

  const net::Identity identity_;
  const std::function<void(News)> on_news_;
  Needs needs_;  // Only the thread uses these three.
  bool has_status_ = false;
  std::chrono::steady_clock::time_point stats_due_;
  std::atomic<double> followers_ = 1;  // They share the leader's link.
  std::atomic<bool> is_wanted_ = false;
  std::atomic<bool> is_watched_ = false;
  Mutex mutex_;
  Condition changed_;
  Source source_ PACELINE_GUARDED_BY(mutex_);
  monitoring::Frame known_ PACELINE_GUARDED_BY(mutex_);
  std::stop_source is_stale_ PACELINE_GUARDED_BY(mutex_);  // Ends the requests to `source_`.
  std::jthread thread_;
};

// Shifts the times of another host's statistics, so that they are those of this moment.
core::RunStats in_own_time(core::RunStats stats, Time now);

}  // namespace paceline::runtime
