// `paceline join` adds this machine to a run.

#include <fstream>
#include <string>
#include <vector>

#include "paceline/cli/commands.h"
#include "paceline/cli/live_run.h"
#include "paceline/launch/console/dashboard.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/launch/joining.h"
#include "paceline/launch/load_config.h"
#include "paceline/os/untrusted_path.h"

namespace paceline::cli {
namespace {

Result<runtime::Application> application_of(const launch::JoinArgs& args) {
  if (args.no_listen && !(args.listen.empty() && args.advertise.empty())) {
    return invalid("a machine that does not listen has no address",
                   "leave out --no-listen, or --listen and --advertise", "--no-listen");
  }
  if (auto ok = launch::check_advertised(args.advertise); !ok) return fail(ok.error());
  const auto listen = launch::listen_address(args.listen, "--listen");
  if (!listen) return fail(listen.error());
  return runtime::Application{
      .listens = !args.no_listen, .listen = *listen, .advertise = args.advertise};
}

bool is_compiled(const std::string& file) {
  if (!os::check_no_special_file(file)) return false;
  std::string magic(4, '\0');
  std::ifstream(file, std::ios::binary).read(magic.data(), std::ssize(magic));
  return magic == "\177ELF";
}

// "--" marks a C++ worker program, unless the file or an option shows what it is.
launch::JoinArgs with_script_or_program(launch::JoinArgs args) {
  const bool has_dashes = !args.program.empty();
  if (!has_dashes && args.script.empty()) return args;
  const std::string name = has_dashes ? args.program.front() : args.script.front();
  const bool is_script = args.is_module || args.no_python || name.ends_with(".py");
  if (has_dashes ? is_script : !is_script && is_compiled(name)) args.script.swap(args.program);
  return args;
}

Result<launch::Hosting> plan_joining(const launch::JoinArgs& args, const launch::Session& session) {
  const auto key = read_token(args.key);
  if (!key) return fail(key.error());
  const auto application = application_of(args);
  if (!application) return fail(application.error());
  launch::hide_job_scheduler({});
  const bool has_script = !args.script.empty() || args.is_module || args.no_python;
  if (has_script && args.data) {
    return invalid("only a run of `paceline train` uses this option",
                   "put it after a script, or put -- before a worker program", "--data");
  }
  const auto script =
      has_script ? launch::find_script(args) : launch::Script{.workers = args.workers.value_or(1)};
  if (!script) return fail(script.error());
  const auto dashboard = launch::open_dashboard(session.monitor, args.dashboard);
  if (!dashboard) return fail(dashboard.error());
  auto hosting = launch::join_run({[&] { return std::vector{*key}; }, true, *application}, args,
                                  *script, session);
  if (!hosting) return hosting;
  hosting->dashboard = *dashboard;
  hosting->verbose = args.verbose;
  hosting->invitation =
      has_script ? launch::script_words(args) : launch::input_words(hosting->config);
  return hosting;
}

}  // namespace

int cmd_join(const launch::JoinArgs& args) {
  launch::warn_of_late_options(args.script);
  return launch::host_run(std::bind_front(plan_joining, with_script_or_program(args)));
}

}  // namespace paceline::cli
