// `paceline run` begins a run of a PyTorch script. Under a job scheduler only the first process
// does so, and the others join it.

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/environment.h"
#include "paceline/cli/job_scheduler.h"
#include "paceline/cli/joining.h"
#include "paceline/cli/load_config.h"
#include "paceline/cli/output.h"
#include "paceline/cli/page.h"
#include "paceline/cli/rendezvous.h"
#include "paceline/cli/terminal.h"
#include "paceline/net/address.h"
#include "paceline/os/interfaces.h"

namespace paceline::cli {
namespace {

Result<JobScheduler> scheduler_or_none() {
  const auto found = find_job_scheduler();
  if (!found) return fail(found.error());
  const std::string machines = variable("SLURM_JOB_NUM_NODES");
  if (!*found && !machines.empty() && machines != "1") {
    notify(cat("this Slurm job has ", machines,
               " machines, and trains on one. To use all of them, ",
               "type `srun --no-kill paceline run ...`"));
  }
  return found->value_or(JobScheduler{});
}

// Returns the spec of the run that --resume names, if any.
Result<std::optional<store::RunSpec>> saved_spec(const RunArgs& args) {
  if (args.resume.empty()) return std::nullopt;
  auto saved = resumed_spec(args);
  if (!saved) return fail(saved.error());
  if (!saved->is_script()) {
    return fail(Code::InvalidArgument, cat(saved->run.resume, " trains no script"),
                cat("type: paceline train --resume ", args.resume), "--resume");
  }
  saved->cluster.min_machines = 1;  // It held for the earlier start only.
  return *saved;
}

Result<store::RunSpec> fresh_spec(const RunArgs& args, const Script& script) {
  return on_this_host(store::script_defaults(), args, script);
}

// Each engine saves the optimizer's state in its own format.
Result<store::RunSpec> continued_spec(const store::RunSpec& saved, const RunArgs& args,
                                      const Script& script) {
  auto spec = on_this_host(saved, args, script);
  if (!spec || spec->engine() == saved.engine()) return spec;
  return fail(Code::InvalidArgument,
              cat(saved.run.resume, " trained ",
                  saved.is_lockstep() ? "in lockstep" : "on the parameter server",
                  ", and a resumed run keeps its engine"),
              "leave out --sync", "--resume");
}

Result<runtime::NewRun> port_of(const RunArgs& args, const store::RunSpec& config,
                                const JobScheduler& scheduler) {
  if (args.open.is_given) return open_run(args);
  if (auto ok = check_closed(args, config, scheduler.size); !ok) return fail(ok.error());
  if (scheduler.size > 1) {
    auto run = open_run(args);
    if (!run || !run->token.empty()) return run;
    // The rendezvous tells the others the port, so any free one will do.
    run->listen = net::to_string(
        net::Address{.host = scheduler.has_one_machine() ? "127.0.0.1" : os::any_host()});
    return run;
  }
  if (!config.is_lockstep()) {
    Status fits = sync::check_workers(config.sync.policy, config.cluster.workers);
    if (!fits) fits.error().where = args.sync ? "--sync" : "sync.policy";
    if (!fits) return fail(fits.error());
  }
  return runtime::NewRun{};
}

Result<Hosting> plan_first(RunArgs args, const JobScheduler& scheduler,
                           std::optional<Rendezvous>& rendezvous, const Session& session) {
  const auto saved = saved_spec(args);
  if (!saved) return fail(saved.error());
  if (*saved && !args.workers) args.workers = (*saved)->cluster.workers;
  const auto script = find_script(args);
  if (!script) return fail(script.error());
  const auto config = *saved ? continued_spec(**saved, args, *script) : fresh_spec(args, *script);
  if (!config) return fail(config.error());
  auto run = port_of(args, *config, scheduler);
  if (!run) return fail(run.error());
  run->script_sha256 = script->sha256;
  const auto page = open_page(session.monitor, args.page);
  if (!page) return fail(page.error());
  if (scheduler.size > 1) rendezvous.emplace(scheduler, runs_folder(args), script->python);
  const auto on_invitation = [args, &rendezvous](const std::vector<net::JoinToken>& keys) {
    if (args.open.is_given) invite(keys, script_words(args));
    return rendezvous ? rendezvous->publish(keys) : Status{};
  };
  return Hosting{.config = *config, .run = *run, .on_invitation = on_invitation, .page = *page};
}

// These processes do not read a resumed run. They know only the options.
Result<Hosting> plan_other(RunArgs args, const JobScheduler& scheduler,
                           std::optional<Rendezvous>& rendezvous, const Session& session) {
  const auto script = find_script(args);
  if (!script) return fail(script.error());
  if (const auto config = fresh_spec(args, *script); !config) return fail(config.error());
  const std::string folder = runs_folder(args);
  rendezvous.emplace(scheduler, folder, script->python);
  args.set.push_back(cat("run.dir=", folder, "/others"));  // All processes may share one folder.
  // The first process of each machine stands for it, and opens a page if the user has named one.
  const bool is_secondary = scheduler.local > 0;
  const auto page = open_page(session.monitor, is_secondary ? "off" : args.page.value_or("off"));
  if (!page) notify(to_string(page.error()));
  const Joining joining{.find = [&] { return rendezvous->find(); },
                        .application = {.listens = !is_secondary, .is_secondary = is_secondary}};
  auto hosting = join_run(joining, args, *script, session);
  if (hosting) hosting->page = page.value_or("");
  return hosting;
}

int run_script(RunArgs args, const Session& session) {
  const auto scheduler = scheduler_or_none();
  if (!scheduler) return report_error(scheduler.error(), false);
  if (scheduler->locals > 1 && !args.workers) args.workers = 1;  // Each process brings one worker.
  hide_job_scheduler(*scheduler);
  if (scheduler->size > 1) {
    args.set.insert(args.set.begin(), cat("cluster.min_machines=", scheduler->size));
  }
  add_settings(args, args.set);
  std::optional<Rendezvous> rendezvous;  // Removes its files when the run has ended.
  const auto plan = scheduler->rank == 0 ? plan_first : plan_other;
  auto hosting = plan(std::move(args), *scheduler, rendezvous, session);
  return hosting ? host_run(std::move(*hosting), session) : report_error(hosting.error(), false);
}

}  // namespace

int cmd_run(const RunArgs& args) {
  return in_session([&](const Session& session) { return run_script(args, session); });
}

}  // namespace paceline::cli
