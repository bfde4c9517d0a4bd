#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "paceline/core/run_stats.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"

namespace paceline::parameter_server {

// Notices that a run is slower than its fastest worker alone, and finds the cause. It also notices
// that the links limit a run which is faster, and recommends the low-rank codec. It measures in
// windows of a few seconds. Two windows in a row must be slow, so neither a warm-up nor a single
// stall causes a warning.
class SlowdownWatch {
 public:
  // All references outlive the watch.
  SlowdownWatch(const CoordinatorOptions& options, const Roster& roster, const Strategy& strategy,
                core::RunStats& stats)
      : options_(options), roster_(roster), strategy_(strategy), stats_(stats) {}

  // Takes the report of a step. Returns each of the two warnings at most once.
  std::optional<std::string> take(Time now, WorkerId worker, const protocol::Progress& progress);

 private:
  // One worker's totals in the window.
  struct Work {
    Duration waited_before{};  // WorkerStats::waited at its first report.
    double compute_seconds = 0;
    double gradients = 0;
    double bytes = 0;
  };
  struct Window {
    Time begin{};
    std::uint64_t applied_before = 0;
    double side_seconds_before = 0;
    std::uint64_t steps = 0;
    std::map<WorkerId, Work> workers = {};
  };

  double side_seconds() const;
  double batch_seconds(WorkerId worker) const;
  std::optional<std::string> judge(double seconds) const;
  std::optional<std::string> recommend_codec(double seconds);
  bool can_use_codec() const;
  // Returns the share of the window in which the servers' link has carried data, and the slowest
  // link.
  std::pair<double, core::LinkStats> link_load(double seconds) const;
  std::optional<std::string> network_cause(double seconds) const;
  std::string other_cause(WorkerId fastest, double seconds) const;

  const CoordinatorOptions& options_;
  const Roster& roster_;
  const Strategy& strategy_;
  core::RunStats& stats_;
  std::optional<Window> window_;
  bool was_slow_ = false;
  bool was_limited_by_links_ = false;
  bool has_warned_ = false;
};

}  // namespace paceline::parameter_server
