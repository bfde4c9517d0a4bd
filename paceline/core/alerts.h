#pragma once

#include <string>

#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"

namespace paceline::core {

// Returns words such as "worker 1 on laptop".
std::string name_of(const RunStats& stats, WorkerId worker);

// Warns on the screens of the first machine and of the worker's, and keeps the text for the
// summary.
void raise_alert(RunStats& stats, Outbox& out, AlertKind kind, WorkerId worker, std::string text);

}  // namespace paceline::core
