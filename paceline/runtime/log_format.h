#pragma once

#include <cstddef>
#include <string_view>

#include "paceline/core/io.h"

// Each line that Paceline writes to a process's log begins with a timestamp and a level.
namespace paceline::runtime {

inline std::string_view level_field(core::Level level) {
  constexpr std::string_view kFields[] = {" debug ", " info ", " warning ", " error "};
  return kFields[static_cast<std::size_t>(level)];
}

// Returns false for other levels, and for the lines that a script prints.
inline bool has_level(std::string_view line, core::Level level) {
  constexpr std::size_t kTimestampSize = std::string_view("2026-01-31T23:59:59.999Z").size();
  return line.size() > kTimestampSize && line[kTimestampSize - 1] == 'Z' &&
         line.substr(kTimestampSize).starts_with(level_field(level));
}

}  // namespace paceline::runtime
