#include "paceline/cli/python.h"

#include <cstdlib>
#include <filesystem>

#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/runtime/process.h"

namespace paceline::cli {

namespace fs = std::filesystem;

std::string quoted(const std::string& word) {
  constexpr std::string_view kPlain =
      "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./=:,+@%";
  if (!word.empty() && word.find_first_not_of(kPlain) == word.npos) return word;
  std::string text = "'";
  for (const char c : word) text += c == '\'' ? std::string("'\\''") : std::string(1, c);
  return text + "'";
}

Result<std::string> find_python() {
  if (const char* const own = std::getenv("PACELINE_PYTHON")) return std::string(own);
  const char* const path = std::getenv("PATH");
  for (const std::string_view folder : split(path == nullptr ? "" : path, ':')) {
    std::string program = cat(folder, "/python3");
    if (access(program.c_str(), X_OK) == 0) return program;
  }
  return fail(Code::NotFound, "there is no python3 in PATH",
              "install Python, or activate your environment", "PATH");
}

void set_package_path() {
  const std::string package = runtime::program_folder() + "/../python";
  if (!fs::exists(package + "/paceline")) return;
  const char* const before = std::getenv("PYTHONPATH");
  const std::string path = fs::canonical(package).string();
  setenv("PYTHONPATH", before == nullptr ? path.c_str() : cat(path, ":", before).c_str(), 1);
}

}  // namespace paceline::cli
