#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/report.h"
#include "paceline/store/run_spec.h"

// These functions put a run's outcome into words. `training` is a summary or a status.
namespace paceline::monitoring {

// Returns "2.31x (estimated, vs. the fastest machine alone)". It begins with "at most" unless
// learns_as_alone(), and is empty without a speed-up.
std::string speedup_text(const Json& training);
// Returns "49.0s", or "49.0s (33.0s since the resume)", for the result of figures_json().
std::string time_text(const Json& figures);
// Marks a count that begins anew at a resume, if the run is a resumed one. An empty text stays so.
std::string of_last_part(const std::string& count, const Json& figures);
double transferred_bytes(const Json& training);  // Pushes and pulls together.
// Returns a text such as "90 MB of 100 MB in pushes and pulls (90.0%)". It is empty without a
// gradient code or quantization.
std::string saved_bytes_text(const Json& training);
// Returns sentences on the stalls, and on why the run is not exact.
std::vector<std::string> remark_lines(const Json& training);
// Returns a sentence for each alert.
std::vector<std::string> alert_lines(const Json& training);

// A run in which nothing went wrong ends with at most this number of lines.
constexpr std::size_t kClosingLines = 6;
// Returns the labelled lines with which a script's run ends. `model` says where the model is.
// The details "traffic:" and "time:" appear only if they fit into `room` lines. Lines about trouble
// always appear.
std::vector<std::string> outcome_lines(const store::RunSpec& config, const core::RunStats& stats,
                                       const ReportRun& run, const std::string& model,
                                       std::size_t room = kClosingLines);

}  // namespace paceline::monitoring
