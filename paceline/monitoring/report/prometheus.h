#pragma once

#include <optional>
#include <string>

#include "paceline/monitoring/report/json_field.h"

namespace paceline::monitoring {

inline constexpr const char* kPrometheusContentType = "text/plain; version=0.0.4; charset=utf-8";

// Returns the text of /metrics. It leaves out unknown values and workers that have left. `status`
// is null before the first one. `stale_seconds` is its age, or null if the run has ended.
std::string prometheus_text(const Json& status, std::optional<double> stale_seconds);

}  // namespace paceline::monitoring
