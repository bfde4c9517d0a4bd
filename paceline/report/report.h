#pragma once

#include <span>
#include <string>
#include <string_view>

#include <nlohmann/json.hpp>

#include "paceline/report/summary.h"

namespace paceline::report {

struct ReportRun {
  Json summary;             // This comes from summary_json().
  std::string config_toml;  // This is empty if the configuration is unknown.
};

// Returns a self-contained HTML page with the charts, metrics, failures and configurations of one
// or more runs. `more` is HTML that goes below the charts.
std::string report_html(std::span<const ReportRun> runs, std::string_view more = {});

// Returns the same metrics as text for a terminal, with a column for each run.
std::string report_text(std::span<const ReportRun> runs);

}  // namespace paceline::report
