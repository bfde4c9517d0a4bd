// `run --on`, `doctor --on` and `fetch` replace this process with
// python/paceline/_launch/remote.py.

#include <set>
#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/policy_advice.h"
#include "paceline/launch/python.h"
#include "paceline/launch/script_command.h"
#include "paceline/os/interfaces.h"
#include "paceline/report/json_field.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {
namespace {

int hand_to_python(const std::string& name, const report::Json& request,
                   std::vector<std::string> words = {}) {
  words.insert(words.begin(), {name, report::json_line(request)});
  return launch::report_error(launch::exec_module("paceline._launch.remote", words), false);
}

// Returns the script with its flags as one text, followed by the options for the run itself.
std::vector<std::string> words_of_run(const launch::RunArgs& args,
                                      const std::vector<std::string>& words) {
  const std::set<std::string> options{"--on", "--remote-python", "--remote-wheel", "--env",
                                      "--hf-cache"};
  const std::set<std::string> flags{"--yes", "-m", "--module", "--no-python", "--no-attach", "--"};
  std::vector<std::string> kept{launch::script_words(args)};
  for (std::size_t i = 0; i + args.script.size() < words.size(); ++i) {
    const std::string name = words[i].substr(0, words[i].find('='));
    if (!options.contains(name) && !flags.contains(name)) kept.push_back(words[i]);
    if (options.contains(words[i])) ++i;
  }
  if (!args.policy_words.is_given) kept.push_back(cat("--policy-words=", args.policy_words.value));
  return kept;
}

}  // namespace

int cmd_run_on(launch::RunArgs args, const std::vector<std::string>& words) {
  const launch::SshArgs& ssh = args.ssh;
  if ((args.on.empty() || args.on == "ray") && ssh != launch::SshArgs{}) {
    return launch::report_error(
        {Code::InvalidArgument,
         "--remote-python, --remote-wheel, --env, --hf-cache and --yes are only for SSH",
         "leave them out, or write --on HOST"},
        false);
  }
  if (const std::string& file = args.script.front(); file.ends_with(".toml") && !args.is_module) {
    return launch::report_error(
        {Code::InvalidArgument, "expected a script, got a TOML configuration",
         cat("type: paceline train ", launch::quoted(file)), file},
        false);
  }
  if (!args.policy_words.is_given) {  // The user has typed this command, and no launcher.
    launch::warn_of_late_options(args.script);
    args.policy_words.value = launch::policy_words(args, words);
  }
  if (args.on.empty()) return cmd_run(args);
  if (args.on == "ray") {
    const report::Json request{{"workers", report::or_null(args.workers)},
                               {"runs", launch::runs_folder(args)},
                               {"resume", args.resume}};
    return hand_to_python("ray", request, words_of_run(args, words));
  }
  const bool is_open = args.open.is_given && !args.open.value.starts_with("127.");
  const report::Json request{{"on", args.on},
                             {"runs", launch::runs_folder(args)},
                             {"min_machines", is_open ? 0 : args.min_machines.value_or(1)},
                             {"remote_python", ssh.python},
                             {"remote_wheel", ssh.wheels},
                             {"env", ssh.variables},
                             {"hf_cache", ssh.hf_cache},
                             {"yes", ssh.yes}};
  return hand_to_python("ssh", request, words_of_run(args, words));
}

int cmd_doctor_on(const DoctorArgs& args) {
  if (args.on.empty()) return cmd_doctor(args);
  if (args.train || !args.key.empty()) {
    return launch::report_error({Code::InvalidArgument, "--on checks only hosts",
                                 "leave out --train and the run's address"},
                                args.json);
  }
  return hand_to_python("doctor",
                        {{"on", args.on}, {"addresses", os::own_hosts()}, {"as_json", args.json}});
}

int cmd_fetch(const FetchArgs& args) {
  const auto run = store::find_run(args.dir, args.run.empty() ? "latest" : args.run);
  if (!run) return launch::report_error(run.error(), false);
  return hand_to_python("fetch", {{"run", run->path.string()}, {"on", args.on}});
}

}  // namespace paceline::cli
