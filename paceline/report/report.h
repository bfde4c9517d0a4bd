#pragma once

#include <span>
#include <string>
#include <string_view>

#include <nlohmann/json.hpp>

#include "paceline/report/summary.h"

namespace paceline::report {

struct ReportRun {
  Json summary;             // summary_json
  std::string config_toml;  // as completed; empty: not known
};

// One HTML file that needs nothing else: accuracy and loss drawn over seconds and over samples,
// waiting and steps of each worker, the figures, failures and configuration; several runs side by
// side. Light and dark. runs: at least one. more: HTML, below the drawings.
std::string report_html(std::span<const ReportRun> runs, std::string_view more = {});

// The same figures as text for a terminal, a column a run.
std::string report_text(std::span<const ReportRun> runs);

}  // namespace paceline::report
