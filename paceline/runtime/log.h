#pragma once

#include <string>

#include "paceline/base/ids.h"
#include "paceline/core/io.h"

namespace paceline::runtime {

// Writes a line to a process's log, logs/ROLE-RANK.log: time in UTC, level, host, role, rank, text.
// From any thread.
void log_line(int log, NodeId self, core::Level level, const std::string& text);

}  // namespace paceline::runtime
