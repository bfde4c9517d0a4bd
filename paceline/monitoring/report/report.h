#pragma once

#include <span>
#include <string>

#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/store/run_folder.h"

namespace paceline::monitoring {

// A report shows this of one run. Any part may be missing.
struct ReportRun {
  Json summary;             // From summary_json().
  std::string config_toml;  // Empty if the configuration is unknown.
  Json history = {};        // From History::to_json().
  std::string name = {};    // If empty, the summary names the run.
  std::string label = {};   // Name in legends. If empty, the policy names the run.
  // The summary includes runs that this one has resumed, and has its incidents on the history's
  // clock.
  bool is_joined = false;
};

// Reads what the folder has. A file that is missing or damaged counts as empty.
ReportRun read_run(const store::RunFolder& folder);

// Returns the time on the history's clock at which the summary begins.
double resumed_seconds(const ReportRun& run);

// Returns the dashboard's data for runs that have ended (docs/reference/json.md).
Json page_data(std::span<const ReportRun> runs);

// Returns the summaries as text for a terminal, with a column for each run.
std::string report_text(std::span<const ReportRun> runs);
// Returns the end of `paceline train`: the main rows of that text, the report's file unless it is
// empty, and a line for each trouble.
std::string brief_text(const ReportRun& run, const std::string& report_file);

}  // namespace paceline::monitoring
