#pragma once

#include <span>
#include <string>
#include <vector>

#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"

namespace paceline::monitoring {

// Returns the status's alert about this failure, or null.
Json find_alert(const Json& status, const core::Failure& failure);

// Returns the names of the hosts that the run has lost, and that were not back at its last status.
std::vector<std::string> lost_hosts(const Json& status, std::span<const core::Failure> failures);

// Returns "the run has lost the host gpubox" for a summary, or an empty text.
std::string lost_hosts_text(const Json& summary);

}  // namespace paceline::monitoring
