#pragma once

#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"

// These functions find the Python that runs the user's scripts.
namespace paceline::launch {

// Returns the Python for which pip has installed `paceline`. In a build folder it returns `python3`
// from PATH.
Result<std::string> find_python();

// Adds the Python package of a build folder to PYTHONPATH. An installed package needs no path.
void set_package_path();
// Adds the folder whose sitecustomize.py attaches a worker to the frameworks that it imports.
void set_startup_path();

// Quotes a word for the shell, if it needs quotes.
std::string quoted(const std::string& word);

// Returns the path of a command, or nothing if PATH has no such command.
std::string find_in_path(const std::string& name);

// Python imports from the working directory under -c and -m, and others may write there. These
// return code for -c that does not.
std::string isolated_code(const std::string& code);
std::string isolated_module(const std::string& name);

// Replaces this process with a module of the Python package. It returns only if that fails.
Error exec_module(const std::string& name, const std::vector<std::string>& arguments);

// Runs `code` isolated with one argument, and returns what it prints. It returns null if the code
// fails.
std::optional<std::string> run_python(const std::string& python, const std::string& code,
                                      const std::string& argument);

// Sets CUDA_VISIBLE_DEVICES to the GPUs that PyTorch can use, unless the user has set it. That
// takes seconds, but no time on a machine without GPUs.
void list_gpus();

}  // namespace paceline::launch
