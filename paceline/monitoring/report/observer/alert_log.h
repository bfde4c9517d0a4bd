#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"

namespace paceline::monitoring {

// An entry of the status's `alerts`.
struct StatusAlert {
  std::string kind;
  std::optional<std::uint32_t> rank = {};
  std::string text = {};
  std::string fix = {};
  double at = 0;  // seconds
  bool is_active = true;
  std::optional<std::uint64_t> step = {};  // The run's step at the loss of a worker.
};

// An AlertLog lists what went wrong in a run. Some alerts follow from the coordinator's statistics.
// The others describe conditions that the observer raises and clears.
class AlertLog {
 public:
  static constexpr std::size_t kMaxAlerts = 100;

  // Takes over the conditions from the status of an earlier coordinator.
  explicit AlertLog(const Json& before);

  // Call this while a condition holds. One that returns within a minute is still the same alert.
  void raise(StatusAlert alert);
  void clear(std::string_view kind, std::optional<std::uint32_t> rank = {});
  bool is_active(std::string_view kind, std::optional<std::uint32_t> rank = {}) const;

  // Remembers the run's `step` for the failures that are new.
  void note_failures(std::span<const core::Failure> failures, std::uint64_t step);

  struct Worker {
    std::string name;  // "worker 1 on gpubox"
    std::string machine;
    std::optional<double> joined;  // Time of its last admission.
    double added = 0;              // Time at which its machine brought its rank.
  };
  // Returns the oldest alert first. If there are too many, those that are over go first.
  Json to_json(double seconds, const core::RunStats& stats, std::span<const Worker> workers) const;

 private:
  struct Condition {
    StatusAlert alert;
    double held = 0;  // Time at which it was last raised.
  };
  std::vector<Condition> conditions_;
  std::map<double, std::uint64_t> failure_steps_;  // By the failure's time in seconds.
  double newest_failure_ = 0;                      // seconds
};

}  // namespace paceline::monitoring
