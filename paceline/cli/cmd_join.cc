// `paceline join` adds this machine to a run.

#include <string>
#include <vector>

#include "paceline/cli/commands.h"
#include "paceline/cli/live_run.h"
#include "paceline/launch/console/page.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/launch/joining.h"

namespace paceline::cli {
namespace {

Result<runtime::Application> application_of(const launch::JoinArgs& args) {
  if (args.no_listen && !(args.listen.empty() && args.advertise.empty())) {
    return fail(Code::InvalidArgument, "a machine that does not listen has no address",
                "leave out --no-listen, or --listen and --advertise", "--no-listen");
  }
  if (auto ok = launch::check_advertised(args.advertise); !ok) return fail(ok.error());
  const auto listen = launch::listen_address(args.listen, "--listen");
  if (!listen) return fail(listen.error());
  return runtime::Application{
      .listens = !args.no_listen, .listen = *listen, .advertise = args.advertise};
}

Result<launch::Hosting> plan_joining(const launch::JoinArgs& args, const launch::Session& session) {
  const auto key = read_token(args.key);
  if (!key) return fail(key.error());
  const auto application = application_of(args);
  if (!application) return fail(application.error());
  launch::hide_job_scheduler({});
  const bool has_script = !args.script.empty() || args.is_module || args.no_python;
  const auto script = has_script ? launch::find_script(args) : launch::no_script(args);
  if (!script) return fail(script.error());
  const auto page = launch::open_page(session.monitor, args.page);
  if (!page) return fail(page.error());
  auto hosting = launch::join_run({[&] { return std::vector{*key}; }, true, *application}, args,
                                  *script, session);
  if (!hosting) return hosting;
  hosting->page = *page;
  hosting->verbose = args.verbose;
  hosting->invitation = launch::script_words(args);
  return hosting;
}

}  // namespace

int cmd_join(const launch::JoinArgs& args) {
  launch::warn_of_late_options(args.script);
  return launch::host_run(std::bind_front(plan_joining, args));
}

}  // namespace paceline::cli
