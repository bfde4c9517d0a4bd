#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/launch/arguments.h"
#include "paceline/store/run_spec.h"

namespace paceline::launch {

// The command and the number of this host's workers.
struct Script {
  std::string program = {};
  std::vector<std::string> arguments = {};
  std::string python = {};  // Interpreter for Paceline's own helpers.
  std::string sha256 = {};  // Equal on all machines of a run.
  std::uint32_t workers = 1;
};

// Finds what SCRIPT names: a Python file, a module with -m, an executable file with --no-python, or
// else a command in PATH.
Result<Script> find_script(const ScriptArgs& args);

// Puts this host's command and workers into the spec, and applies the options.
Result<store::RunSpec> on_this_host(store::RunSpec spec, const ScriptArgs& args,
                                    const Script& script);

// Warns if the script's arguments have an option that can hardly be its own, such as -np.
void warn_of_late_options(const std::vector<std::string>& script);

// Returns the words that start the same script on another machine, quoted for a shell.
std::string script_words(const ScriptArgs& args);

}  // namespace paceline::launch
