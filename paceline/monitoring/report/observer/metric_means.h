#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/monitoring/report/frame.h"
#include "paceline/protocol/messages.h"

namespace paceline::monitoring {

// MetricMeans turns the values that workers log into points. A point is the mean of all values with
// one name and step, weighted by samples. The points of a name come once each, in the order of
// their steps. Times are those of frames, in seconds.
//
// A point is ready as soon as every worker has logged its name for that step or a later one. So the
// rule holds for lockstep, where all workers log each step, and for whole batches, where each
// step belongs to one worker. A worker may not log the name at all, because it is idle or leaves
// validation to the main worker. A report without the name shows that, if it comes kShortWait after
// the first value. No point waits longer than kLongWait. A value that comes after its point, or
// after a later one, is dropped.
//
// With local steps a worker may be far ahead. So both waits begin only when the run has made the
// step, or after kMergeWait.
//
// A validation may log each of its batches for one step. So the newest step of each name but "loss"
// also waits until no value has come for kQuiet.
class MetricMeans {
 public:
  static constexpr double kShortWait = 1.5;
  static constexpr double kQuiet = 5;
  static constexpr double kLongWait = 10;
  static constexpr double kMergeWait = 600;
  static constexpr std::size_t kMaxNames = 256;      // Further names are dropped, except "loss".
  static constexpr std::size_t kMaxPending = 65536;  // Pending steps at which all waiting ends.

  // Call this for every Telemetry, also for one without metrics.
  void add(std::uint32_t worker, std::span<const protocol::Metric> metrics, double seconds);
  // No point waits for this worker until it reports again.
  void remove(std::uint32_t worker);
  // The worker makes no steps now, so points wait only kShortWait for its last values.
  void mark_idle(std::uint32_t worker);

  // Returns the points that have become ready. The run has made `steps` steps.
  std::vector<Point> take(double seconds, std::uint64_t steps);
  // Returns all points that still wait. Call it at the end of the run.
  std::vector<Point> take_all();

 private:
  struct Sum {
    double mean = 0;
    double weight = 0;
    double logged = 0;   // Estimated time, because a Telemetry has none.
    double arrived = 0;  // Start of the waits.
    double open_until = 0;
  };
  struct Series {
    std::map<std::uint64_t, Sum> pending;
    std::map<std::uint32_t, std::uint64_t> reached;  // For the workers that usually log it.
    std::optional<std::uint64_t> last_step;
    double last_seconds = 0;
  };

  bool is_ready(Series& series, double seconds) const;
  Point pop(const std::string& name, Series& series);

  std::map<std::string, Series> series_;
  std::map<std::uint32_t, double> heard_;
  std::size_t pending_ = 0;
};

}  // namespace paceline::monitoring
