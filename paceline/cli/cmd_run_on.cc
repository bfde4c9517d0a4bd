// `paceline run --on` replaces this process with python/paceline/_remote.py.

#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/load_config.h"
#include "paceline/cli/output.h"
#include "paceline/cli/python.h"
#include "paceline/cli/script_command.h"
#include "paceline/os/self.h"

namespace paceline::cli {

int cmd_run_on(const RunArgs& args, const std::vector<std::string>& words) {
  const auto python = find_python();
  if (!python) return report_error(python.error(), false);
  std::vector<std::string> command{*python, "-m", "paceline._remote"};
  const std::string workers = args.workers ? cat(*args.workers) : "";
  command.insert(command.end(),
                 {args.on, workers, runs_folder(args), args.resume, script_words(args)});
  for (std::size_t i = 0; i + args.script.size() < words.size(); ++i) {
    if (words[i] == "--on") {
      ++i;
    } else if (!words[i].starts_with("--on=")) {
      command.push_back(words[i]);
    }
  }
  set_package_path();
  os::replace_process(command);
  return report_error(
      {Code::Refused, cat(*python, " cannot be started"), "activate your environment", "--on"},
      false);
}

}  // namespace paceline::cli
