#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "paceline/monitoring/report/json_field.h"

// These functions decide the state of a run and of its workers, for both engines and on each host.
// The terminal, the dashboard and the report only show the result.
namespace paceline::monitoring {

struct RunState {
  std::string name;       // For programs, such as "waiting".
  std::string text;       // For people, such as "waiting for 1 of 2 hosts".
  std::string_view tone;  // "good", "warn", "bad" or "quiet".
  bool is_over = false;
};

// `summary` is null until this host has written one. `stale_seconds` is the age of the status, and
// null if no further status will come. Only an exit code of 0 makes a run "finished".
RunState run_state(const Json& status, const Json& summary, std::optional<double> stale_seconds);

enum class WorkerCondition : std::uint8_t {
  Starting,  // It is not in the training, and has never made a step.
  Away,
  Idle,
  Late,
  CatchingUp,
  Unknown,  // The status is outdated.
  Working,
};

// Returns the entry of the status's `workers` that has this rank, or null.
Json find_worker(const Json& status, const Json& rank);
// `worker` is an entry of the status's `workers`.
WorkerCondition condition_of(const Json& worker);
std::string_view to_string(WorkerCondition condition);  // Empty for Working.
std::string worker_name(const Json& worker);            // "worker 2 on gpubox"
// Returns the worker's seconds in all states together.
double total_seconds(const Json& worker);

// Returns the field `state` of a run in the dashboard's data (docs/reference/json.md).
Json state_json(const Json& status, const Json& summary, std::optional<double> stale_seconds);

}  // namespace paceline::monitoring
