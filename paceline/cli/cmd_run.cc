// `paceline run` begins a run of a PyTorch script. Under a job scheduler only the first process
// does so, and the others join it.

#include <optional>
#include <string>
#include <utility>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/environment.h"
#include "paceline/cli/job_scheduler.h"
#include "paceline/cli/joining.h"
#include "paceline/cli/load_config.h"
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

Result<Hosting> plan_first(RunArgs args, const JobScheduler& scheduler, const Session& session) {
  const auto saved = saved_spec(args);
  if (!saved) return fail(saved.error());
  if (*saved && !args.workers) args.workers = (*saved)->cluster.workers;
  const auto script = find_script(args);
  if (!script) return fail(script.error());
  const auto config = on_this_host(saved->value_or(store::script_defaults()), args, *script);
  if (!config) return fail(config.error());
  // Each engine saves the optimizer's state in its own format.
  if (const auto& before = *saved; before && before->engine() != config->engine()) {
    return fail(Code::InvalidArgument,
                cat(before->run.resume, " trained ",
                    before->is_lockstep() ? "in lockstep" : "on the parameter server",
                    ", and a resumed run keeps its engine"),
                "leave out --sync", "--resume");
  }
  auto run = port_of(args, *config, scheduler);
  if (!run) return fail(run.error());
  run->script_sha256 = script->sha256;
  const auto page = open_page(session.monitor, args.page);
  if (!page) return fail(page.error());
  Hosting hosting{.config = *config, .run = *run, .page = *page};
  if (args.open.is_given) hosting.invitation = script_words(args);
  if (scheduler.size > 1)
    hosting.rendezvous = std::make_shared<Rendezvous>(scheduler, runs_folder(args), script->python);
  return hosting;
}

// These processes do not read a resumed run. They know only the options.
Result<Hosting> plan_other(RunArgs args, const JobScheduler& scheduler, const Session& session) {
  const auto script = find_script(args);
  if (!script) return fail(script.error());
  if (const auto config = on_this_host(store::script_defaults(), args, *script); !config)
    return fail(config.error());
  const std::string folder = runs_folder(args);
  const auto rendezvous = std::make_shared<Rendezvous>(scheduler, folder, script->python);
  args.set.push_back(cat("run.dir=", folder, "/others"));  // All processes may share one folder.
  // The first process of each machine stands for it, and opens a page if the user has named one.
  const bool is_secondary = scheduler.local > 0;
  const auto page = open_page(session.monitor, is_secondary ? "off" : args.page.value_or("off"));
  if (!page) notify(to_string(page.error()));
  const Joining joining{.find = [&] { return rendezvous->find(); },
                        .application = {.listens = !is_secondary, .is_secondary = is_secondary}};
  auto hosting = join_run(joining, args, *script, session);
  if (!hosting) return hosting;
  hosting->page = page.value_or("");
  hosting->rendezvous = rendezvous;
  return hosting;
}

Result<Hosting> plan_script(RunArgs args, const Session& session) {
  const auto scheduler = scheduler_or_none();
  if (!scheduler) return fail(scheduler.error());
  if (scheduler->locals > 1 && !args.workers) args.workers = 1;  // Each process brings one worker.
  hide_job_scheduler(*scheduler);
  if (scheduler->size > 1) {
    args.set.insert(args.set.begin(), cat("cluster.min_machines=", scheduler->size));
  }
  add_settings(args, args.set);
  const auto plan = scheduler->rank == 0 ? plan_first : plan_other;
  return plan(std::move(args), *scheduler, session);
}

}  // namespace

int cmd_run(const RunArgs& args) { return host_run(std::bind_front(plan_script, args)); }

}  // namespace paceline::cli
