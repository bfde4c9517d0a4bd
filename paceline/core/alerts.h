#pragma once

#include <cstdint>
#include <span>
#include <string>

#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"

namespace paceline::core {

// Returns words such as "worker 1 on laptop".
std::string name_of(const RunStats& stats, WorkerId worker);

// Warns on the screens of the first machine and of the worker's, and keeps the text for the
// summary.
void raise_alert(RunStats& stats, Outbox& out, AlertKind kind, WorkerId worker, std::string text,
                 std::string fix = {});

// Returns the alert's text, followed by its fix.
std::string text_with_fix(const Alert& alert);

// Returns "partition 2" or "partitions 2, 3". It abbreviates a long list.
std::string name_partitions(std::span<const std::string> names);
std::string name_partitions(std::span<const std::uint32_t> partitions);

}  // namespace paceline::core
