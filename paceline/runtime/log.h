#pragma once

#include <string>

#include "paceline/base/ids.h"
#include "paceline/core/io.h"

namespace paceline::runtime {

// Writes a line to logs/ROLE-RANK.log, with the time in UTC, the level, host, role and rank. Any
// thread may call this.
void log_line(int log, NodeId self, core::Level level, const std::string& text);

}  // namespace paceline::runtime
