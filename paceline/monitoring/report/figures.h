#pragma once

#include <cstddef>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/report.h"

// These functions decide the main figures of a run, while it trains and after its end. The
// terminal, the dashboard and the report only format them, so the three agree. `training` is a
// summary or a status.
namespace paceline::monitoring {

// Returns true if the run shows no difference other than random draws and batch norm.
bool learns_as_alone(const Json& training);
// Returns null for a run of one worker, which has nothing to gain.
std::optional<double> shown_speedup(const Json& training);

// Returns an object with these fields. An unknown value is null.
//
//   seconds           training time, with the runs that this one continues
//   own_seconds       the part since the resume, or null if the run continues no other
//   is_resumed        true if counts such as the pushes cover only the part since a resume
//   lacks_earlier     true if `seconds` does so too, because the earlier run has left no history
//   throughput        recent while the run trains, and afterwards the mean since the resume
//   throughput_unit   "samples", "steps" or "batches", each per second
//   speedup           see shown_speedup()
//   speedup_is_bound  true if the speed-up of learning may be lower
//   waiting           share of all workers' time
Json figures_json(const ReportRun& run);

// The dashboard's clock goes on across a resume and a change of the leader. Returns its time at
// which the run's own times begin.
double clock_offset(const ReportRun& run);
// Returns a copy whose alerts and failures are `seconds` later.
Json with_later_incidents(Json training, double seconds);

struct Ranking {
  // "seconds_to_target", or "samples", "steps" or "batches" with "_per_second". It is empty if the
  // runs have no measure in common.
  std::string measure;
  std::vector<std::optional<double>> values;  // [runs]
  std::vector<std::size_t> order;             // The runs that have a value, the fastest first.
  std::size_t winners = 0;                    // Leading entries of `order` within 1% of the first.
};
// Ranks by the time to a common target if a run has reached it, and otherwise by throughput.
Ranking rank_runs(std::span<const ReportRun> runs);

}  // namespace paceline::monitoring
