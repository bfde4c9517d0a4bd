#pragma once

#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/monitoring/server/monitor.h"

namespace paceline::launch {

// Opens the dashboard as the option --dashboard and the environment say, and returns the address to
// show. It is empty if there is no dashboard. Only what the user has named can fail: without the
// default dashboard, the run warns and trains. Only a terminal gets the token that can stop a run.
Result<std::string> open_dashboard(monitoring::Monitor& monitor,
                                   const std::optional<std::string>& dashboard);
// Tells the user that address, unless it is empty.
void announce_dashboard(const std::string& url);

}  // namespace paceline::launch
