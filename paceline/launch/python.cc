#include "paceline/launch/python.h"

#include <cstdio>
#include <cstdlib>
#include <filesystem>

#include "paceline/base/text.h"
#include "paceline/launch/environment.h"
#include "paceline/os/file.h"
#include "paceline/os/process.h"
#include "paceline/os/self.h"

namespace paceline::launch {

namespace fs = std::filesystem;

namespace {

// ROCm obeys CUDA_VISIBLE_DEVICES too, but only if HIP_VISIBLE_DEVICES is not set.
constexpr const char* kListGpus = R"(
import os, signal, sys
signal.alarm(120)
answer, sys.stdout, sys.tracebacklimit = sys.stdout, sys.stderr, 0
import torch
count = torch.cuda.device_count()
named = (torch.version.hip and os.getenv("HIP_VISIBLE_DEVICES")) or os.getenv("CUDA_VISIBLE_DEVICES")
print(*(named.split(",")[:count] if named else range(count)), sep=",", file=answer)
)";

// `relative` starts at the program's folder. It is left out unless it has `content`.
void add_python_path(const char* relative, const char* content) {
  const fs::path folder = fs::path(os::program_folder()) / relative;
  if (!fs::exists(folder / content)) return;
  const std::string before = variable("PYTHONPATH");  // An empty entry is the working directory.
  const std::string path = fs::canonical(folder).string();
  setenv("PYTHONPATH", before.empty() ? path.c_str() : cat(path, ":", before).c_str(), 1);
}

}  // namespace

std::string quoted(const std::string& word) {
  constexpr std::string_view kPlain =
      "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./=:,+@%";
  if (!word.empty() && word.find_first_not_of(kPlain) == word.npos) return word;
  std::string text = "'";
  for (const char c : word) text += c == '\'' ? std::string("'\\''") : std::string(1, c);
  return text + "'";
}

std::string find_in_path(const std::string& name) {
  const char* const path = std::getenv("PATH");
  for (const std::string_view folder : split(path == nullptr ? "" : path, ':')) {
    std::string program = cat(folder.empty() ? "." : folder, "/", name);
    std::error_code error;
    if (fs::is_regular_file(program, error) && os::can_execute(program)) return program;
  }
  return "";
}

Result<std::string> find_python() {
  if (const char* const own = std::getenv("PACELINE_PYTHON")) return std::string(own);
  if (std::string program = find_in_path("python3"); !program.empty()) return program;
  return fail(Code::NotFound, "there is no python3 in PATH",
              "install Python, or activate your environment", "PATH");
}

std::string isolated_code(const std::string& code) {
  return cat("import sys; sys.path[:] = filter(None, sys.path)\n", code);
}

std::string isolated_module(const std::string& name) {
  return isolated_code(
      cat("import runpy; runpy.run_module('", name, "', run_name='__main__', alter_sys=True)"));
}

Error exec_module(const std::string& name, const std::vector<std::string>& arguments) {
  const auto python = find_python();
  if (!python) return python.error();
  std::vector<std::string> command{*python, "-c", isolated_module(name)};
  command.insert(command.end(), arguments.begin(), arguments.end());
  set_package_path();
  os::replace_process(command);
  return {Code::Refused, cat(*python, " cannot be started"), "activate your environment"};
}

std::optional<std::string> run_python(const std::string& python, const std::string& code,
                                      const std::string& argument) {
  std::fflush(nullptr);
  const std::string command =
      cat(quoted(python), " -c ", launch::quoted(isolated_code(code)), " ", quoted(argument));
  std::FILE* const output = popen(command.c_str(), "re");
  if (output == nullptr) return std::nullopt;
  std::string text;
  for (int c = std::fgetc(output); c != EOF; c = std::fgetc(output)) text += static_cast<char>(c);
  if (pclose(output) != 0) return std::nullopt;
  return text;
}

void list_gpus() {
  const bool is_known = !os::visible_gpus().empty() || !os::may_have_gpus();
  if (is_known && std::getenv("HIP_VISIBLE_DEVICES") == nullptr) return;
  const auto gpus = run_python(find_python().value_or("python3"), kListGpus, "");
  if (!gpus) {
    std::fputs(
        "paceline: warning: PyTorch cannot count the GPUs. Name them in CUDA_VISIBLE_DEVICES\n",
        stderr);
  } else if (!trim(*gpus).empty()) {
    setenv("CUDA_VISIBLE_DEVICES", std::string(trim(*gpus)).c_str(), 1);
    unsetenv("HIP_VISIBLE_DEVICES");
  }
}

void set_package_path() { add_python_path("../python", "paceline"); }

void set_startup_path() {
  add_python_path("../python/paceline/_startup", "sitecustomize.py");  // in a build folder
  add_python_path("../_startup", "sitecustomize.py");                  // in a wheel
}

}  // namespace paceline::launch
