#pragma once

#include <span>
#include <string>
#include <string_view>

#include "paceline/cli/app.h"

// The shell's script knows no command. On each Tab it calls `paceline __complete WORD...`, whose
// last word is the one under the cursor. The first line of the answer is "files", "folders" or
// "nothing", and says what the shell offers if no candidate fits. Each other line is a candidate.
namespace paceline::cli {

inline constexpr std::string_view kCompleteCommand = "__complete";

// Returns the answer for the first word.
std::string complete_command(const std::vector<Command>& commands, std::string_view typed);
// Returns the answer for the words after the command's name. There is at least one word.
std::string complete_options(const Command& command, std::span<const std::string> words);

// Prints the script for "bash" or "zsh", and returns the exit code.
int cmd_completion(const std::string& shell);

}  // namespace paceline::cli
