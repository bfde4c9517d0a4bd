#pragma once

#include <string>

#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"

// These functions say who was late, who took over, and what that cost.
namespace paceline::monitoring {

Json stall_json(const core::Stall& stall);
Json lateness_json(const core::WorkerStats& worker);

// Sums up the `lateness` of a status or a summary in one sentence. It is empty if nobody was late.
std::string stalls_text(const Json& training);

}  // namespace paceline::monitoring
