#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/observer/alert_log.h"

namespace paceline::monitoring {

// Describes the partitions of the data in the status, and raises their alerts.
class PartitionStatus {
 public:
  // `before` is the last status of an earlier coordinator.
  explicit PartitionStatus(const Json& before);

  // Call this for each frame, before to_json(). `seconds` is the time of the frame, and
  // `standstill` the seconds since the last update. The alerts must name the silent workers.
  void watch(double seconds, double standstill, const core::RunStats& stats, AlertLog& alerts);
  // `workers` is that list of the status. It names the hosts.
  Json to_json(const core::RunStats& stats, const Json& workers) const;
  // Returns true if the run cannot train, because no host that answers holds some partition.
  bool is_waiting() const { return is_waiting_; }
  double waited_seconds() const { return waited_seconds_; }  // Total over all coordinators.

 private:
  bool is_waiting_ = false;
  double waited_seconds_;
  std::optional<double> watched_at_;       // Time of the last frame.
  std::vector<std::uint32_t> max_copies_;  // [partitions]
  std::optional<double> trains_since_;     // Time of this coordinator's first frame of training.
};

}  // namespace paceline::monitoring
