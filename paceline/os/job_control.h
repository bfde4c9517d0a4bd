#pragma once

#include <string>

namespace paceline::os {

// Returns false if the process `pid` is certainly no interactive shell above this process. Such a
// shell has a terminal, and gives each command a process group of its own.
bool may_be_interactive_shell(const std::string& pid);

}  // namespace paceline::os
