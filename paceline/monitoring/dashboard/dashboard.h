#pragma once

#include <string>

#include "paceline/monitoring/report/json_field.h"

// The dashboard is one HTML file that loads nothing else. Its sources are in web/.
namespace paceline::monitoring {

// Returns the dashboard of a live run. It asks its server for `data`.
std::string live_html();
// Returns the dashboard with `data` inside, which docs/reference/json.md describes.
std::string report_html(const Json& data);

}  // namespace paceline::monitoring
