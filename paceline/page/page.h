#pragma once

#include <string>

#include "paceline/report/json_field.h"

// The page is one HTML file that loads nothing else. Its sources are in web/.
namespace paceline::page {

// Returns the page of a live run. It asks its server for `data`.
std::string live_html();
// Returns the page with `data` inside, which docs/reference/json.md describes.
std::string report_html(const report::Json& data);

}  // namespace paceline::page
