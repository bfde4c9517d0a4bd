#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/store/run_spec.h"

// These functions derive a run's time, work and speed-up from the coordinator's statistics.
namespace paceline::monitoring {

// Returns the time from the first release to the last update, if there was an update.
std::optional<double> seconds_of(const core::RunStats& stats);
// Returns the time from the first release until now, or until the last update if training is over.
double training_seconds(const core::RunStats& stats);
// Returns the time on a user's stopwatch, from the request for the first batch to the last step.
double run_seconds(const core::RunStats& stats);

std::optional<double> speedup_of(const store::RunSpec& config, const core::RunStats& stats);
// Says why a run in lockstep is slower than its workers together.
Json lost_time_json(const core::RunTimes& times);

std::optional<std::uint64_t> samples_missing(const core::RunStats& stats);
std::optional<std::uint64_t> samples_of(const store::RunSpec& config, const core::RunStats& stats);
std::uint64_t batches_of(const store::RunSpec& config, const core::RunStats& stats);
double computed_samples(const core::RunStats& stats);  // Of all workers together.
// Returns the samples of a full batch, or 0 if a script does not state them.
double samples_in_batch(const store::RunSpec& config, const core::RunStats& stats);

}  // namespace paceline::monitoring
