// `run --on`, `train --on`, `doctor --on` and `fetch` replace this process with
// python/paceline/_launch/remote.py.

#include <set>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/hosting.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/partitions.h"
#include "paceline/launch/python.h"
#include "paceline/launch/script_command.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/os/interfaces.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {
namespace {

int hand_to_python(const std::string& name, const monitoring::Json& request,
                   std::vector<std::string> words = {}) {
  words.insert(words.begin(), {name, monitoring::json_line(request)});
  return launch::report_error(launch::exec_module("paceline._launch.remote", words), false);
}

// Returns the options for the run itself, without those that the launcher handles.
std::vector<std::string> options_of_run(const launch::RunArgs& args,
                                        std::span<const std::string> words) {
  std::set<std::string> options{"--on", "--remote-python", "--remote-wheel", "--env", "--hf-cache"};
  std::set<std::string> flags{"--yes", "-m", "--module", "--no-python", "--no-attach", "--"};
  if (args.on == "ray") {  // No part of the run is on this machine.
    options.insert("--report");
    flags.insert("--json");
  }
  std::vector<std::string> kept;
  for (std::size_t i = 0; i + args.script.size() + args.program.size() < words.size(); ++i) {
    const std::string name = words[i].substr(0, words[i].find('='));
    if (!options.contains(name) && !flags.contains(name)) kept.push_back(words[i]);
    if (options.contains(words[i])) ++i;
  }
  return kept;
}

// `command` is the script or the worker program with its arguments, quoted for a shell.
int start_launcher(const launch::RunArgs& args, monitoring::Json request,
                   const std::string& command, std::vector<std::string> options) {
  options.insert(options.begin(), command);
  if (args.on == "ray") {
    request.update({{"workers", monitoring::or_null(args.workers)}, {"resume", args.resume}});
    return hand_to_python("ray", request, options);
  }
  const bool is_open = args.open.is_given && !args.open.value.starts_with("127.");
  request.update({{"on", args.on},
                  {"min_machines", is_open ? 0 : args.min_machines.value_or(1)},
                  {"remote_python", args.ssh.python},
                  {"remote_wheel", args.ssh.wheels},
                  {"env", args.ssh.variables},
                  {"hf_cache", args.ssh.hf_cache},
                  {"yes", args.ssh.yes}});
  return hand_to_python("ssh", request, options);
}

}  // namespace

Status check_ssh_options(const launch::RunArgs& args) {
  if (args.ssh == launch::SshArgs{} || (!args.on.empty() && args.on != "ray")) return {};
  return invalid("--remote-python, --remote-wheel, --env, --hf-cache and --yes are only for SSH",
                 "leave them out, or write --on HOST");
}

int cmd_train_on(const launch::TrainArgs& args, const store::RunSpec& spec,
                 const std::vector<std::string>& words) {
  if (args.on != "ray" && spec.model.program.empty() && !launch::check_eigen_model(spec)) {
    return launch::report_error(
        {Code::InvalidArgument, cat(spec.model.name, " needs LibTorch, which --on does not send"),
         "use model.name = \"mlp\", or build Paceline on each host and use --open", "--on"},
        args.json);
  }
  monitoring::Json paths = monitoring::Json::object();
  for (const store::DataPath& path : store::data_paths(spec.data))
    paths[std::string(path.option)] = spec.data.*path.member;
  const monitoring::Json training{
      {"config", args.config},
      {"paths", paths},
      {"workers", spec.cluster.workers},
      {"servers", spec.cluster.servers},
      {"step_floor_ms", spec.cluster.step_floor_ms},
      {"stragglers", monitoring::or_null(launch::stragglers_of_partitions(spec))},
      {"report", args.report},
      {"prints_json", args.json}};
  return start_launcher(args, {{"runs", spec.run.dir}, {"training", training}},
                        launch::program_words(spec), options_of_run(args, words));
}

int cmd_run_on(launch::RunArgs args, const std::vector<std::string>& words) {
  if (auto ok = check_ssh_options(args); !ok) return launch::report_error(ok.error(), false);
  if (const std::string& file = args.script.front(); file.ends_with(".toml") && !args.is_module) {
    return launch::report_error(
        {Code::InvalidArgument, "expected a script, got a TOML configuration",
         cat("type: paceline train ", launch::quoted(file)), file},
        false);
  }
  if (!args.on.empty()) {
    return start_launcher(args, {{"runs", launch::runs_folder(args)}}, launch::script_words(args),
                          options_of_run(args, words));
  }
  launch::warn_of_late_options(args.script);  // With --on, the first host's command does this.
  return cmd_run(args);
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
