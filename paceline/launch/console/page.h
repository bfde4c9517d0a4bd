#pragma once

#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/monitor/monitor.h"

namespace paceline::launch {

// Opens the dashboard as the option --dashboard and the environment say, and returns the address to
// show. It is empty if there is no dashboard. Only what the user has named can fail: without the
// default dashboard, the run warns and trains.
Result<std::string> open_page(monitor::Monitor& monitor, const std::optional<std::string>& page);
// Tells the user that address, unless it is empty. A log gets `in_log` in place of the token.
void announce_page(std::string url, const std::string& in_log);

}  // namespace paceline::launch
