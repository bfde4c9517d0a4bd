// `paceline run` begins a run of a PyTorch script. Under a job scheduler only the first process
// does so, and the others join it. With --resume auto, the job's folder decides.

#include <optional>
#include <string>
#include <utility>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/console/page.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/launch/joining.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/rendezvous.h"
#include "paceline/launch/resuming.h"
#include "paceline/net/address.h"
#include "paceline/os/interfaces.h"
#include "paceline/runtime/port.h"
#include "paceline/store/checkpoint.h"

namespace paceline::cli {
namespace {

void warn_of_unused_machines() {
  const std::string machines = launch::variable("SLURM_JOB_NUM_NODES");
  if (!machines.empty() && machines != "1") {
    launch::notify(cat("this Slurm job has ", machines,
                       " machines, and trains on one. To use all of them, ",
                       "type `srun --no-kill paceline run ...`"));
  }
}

// Returns the spec of the run that --resume names, if any.
Result<std::optional<store::RunSpec>> saved_spec(const launch::RunArgs& args) {
  if (args.resume.empty()) return std::nullopt;
  auto saved = launch::resumed_spec(args);
  if (!saved) return fail(saved.error());
  if (!saved->is_script()) {
    return fail(Code::InvalidArgument, cat(saved->run.resume, " trains no script"),
                cat("type: paceline train --resume ", args.resume), "--resume");
  }
  saved->cluster.min_machines = 1;  // It held for the earlier start only.
  return *saved;
}

Result<runtime::NewRun> port_of(const launch::RunArgs& args, const store::RunSpec& config,
                                const launch::JobScheduler& scheduler) {
  if (args.open.is_given) return launch::open_run(args);
  if (!launch::variable(launch::kInvitationVariable).empty()) {
    // Any port will do, but a firewall may let only the usual one through.
    auto run = launch::open_run(args);
    if (run && !runtime::Port::open({run->listen}))
      run->listen = net::to_string(net::Address{.host = os::any_host()});
    return run;
  }
  if (config.cluster.workers == 0) {
    return fail(Code::InvalidArgument, "nobody trains with 0 workers",
                "add --on HOSTS or --open, or take 1 or more", "-np");
  }
  if (auto ok = launch::check_closed(args, config, scheduler.size); !ok) return fail(ok.error());
  if (scheduler.size > 1) {
    auto run = launch::open_run(args);
    if (!run || !run->token.empty()) return run;
    // The rendezvous tells the others the port, so any free one will do.
    run->listen = net::to_string(
        net::Address{.host = scheduler.has_one_machine() ? "127.0.0.1" : os::any_host()});
    return run;
  }
  if (!config.is_lockstep()) {
    const Status fits = sync::check_workers(config.sync.policy, config.cluster.workers);
    if (!fits) return fail_at(fits.error(), args.sync ? "--sync" : "sync.policy");
  }
  return runtime::NewRun{};
}

Result<launch::Hosting> plan_first(launch::RunArgs args, const launch::JobScheduler& scheduler,
                                   const launch::Script& script,
                                   const std::optional<store::RunSpec>& before) {
  if (scheduler.size > 1)
    args.set.insert(args.set.begin(), cat("cluster.min_machines=", scheduler.size));
  const auto config = launch::on_this_host(before.value_or(store::script_defaults()), args, script);
  if (!config) return fail(config.error());
  // Each engine saves the optimizer's state in its own format.
  if (before && before->engine() != config->engine()) {
    return fail(Code::InvalidArgument,
                cat(before->run.resume, " trained ",
                    before->is_lockstep() ? "in lockstep" : "on the parameter server",
                    ", and a resumed run keeps its engine"),
                "leave out --sync and --code", "--resume");
  }
  auto run = port_of(args, *config, scheduler);
  if (!run) return fail(run.error());
  run->script_sha256 = script.sha256;
  launch::Hosting hosting{.config = *config, .run = *run};
  hosting.invitation_file = launch::variable(launch::kInvitationVariable);
  if (args.open.is_given) hosting.invitation = launch::script_words(args);
  return hosting;
}

// These processes do not read a resumed run. They know only the options.
Result<launch::Hosting> plan_other(const launch::RunArgs& args,
                                   const launch::JobScheduler& scheduler,
                                   const launch::Script& script, const launch::Session& session,
                                   launch::Joining joining) {
  if (const auto config = launch::on_this_host(store::script_defaults(), args, script); !config)
    return fail(config.error());
  joining.application = {.listens = scheduler.local == 0, .is_secondary = scheduler.local > 0};
  auto hosting = launch::join_run(std::move(joining), args, script, session);
  if (hosting) hosting->is_aside = true;  // All processes may share one folder.
  return hosting;
}

Result<launch::Hosting> plan_by_rank(launch::RunArgs args, const launch::JobScheduler& scheduler,
                                     const launch::Session& session) {
  if (!args.job.empty())
    return fail(Code::InvalidArgument, "only --resume auto uses a job's name", "add it", "--job");
  const auto saved = scheduler.rank == 0 ? saved_spec(args) : std::nullopt;
  if (!saved) return fail(saved.error());
  const bool has_hosts =
      args.open.is_given || !launch::variable(launch::kInvitationVariable).empty();
  if (*saved && !args.workers && (has_hosts || (*saved)->cluster.workers > 0))
    args.workers = (*saved)->cluster.workers;
  const auto script = launch::find_script(args);
  if (!script) return fail(script.error());
  if (scheduler.size == 1) return plan_first(args, scheduler, *script, *saved);
  const auto rendezvous =
      std::make_shared<launch::Rendezvous>(scheduler, launch::runs_folder(args), script->python);
  const launch::Joining joining{.find = [&] { return rendezvous->find(); }};
  auto hosting = scheduler.rank == 0 ? plan_first(args, scheduler, *script, *saved)
                                     : plan_other(args, scheduler, *script, session, joining);
  if (hosting) hosting->rendezvous = rendezvous;
  return hosting;
}

// ---- --resume auto ----

Result<std::shared_ptr<launch::JobFolder>> open_job(const launch::RunArgs& args,
                                                    const std::string& scheduled) {
  const std::string name = args.job.empty() ? scheduled : args.job;
  if (name.empty() || name.starts_with('.') || name.find('/') != name.npos) {
    return fail(Code::InvalidArgument, "this job needs a name",
                "add --job NAME, without a slash or a leading dot", "--resume auto");
  }
  const double lost_after = launch::with_own_setting(args, "cluster.lost_after").cluster.lost_after;
  auto job = std::make_shared<launch::JobFolder>(cat(launch::runs_folder(args), "/jobs/", name),
                                                 from_seconds(lost_after));
  const std::string command = sha256_hex(launch::script_words(args));
  const auto first = job->open(command);
  if (!first) return fail(first.error());
  // A batch file may train several models under one ID.
  if (*first == command || !args.job.empty()) return job;
  return fail(Code::InvalidArgument,
              cat("the job ", name, " began with another script or other arguments"),
              "give each training its own --job NAME", "--resume auto");
}

Result<launch::Hosting> plan_next_run(launch::RunArgs args, const launch::JobScheduler& scheduler,
                                      const launch::Script& script, const launch::JobFolder& job) {
  const auto run = job.newest_run();
  if (!run && run.error().code != Code::NotFound) return fail(run.error());
  args.resume = run.value_or("");
  auto saved = saved_spec(args);
  const auto give_up = [&](Error error) {
    if (error.code != Code::Refused)
      error.fix = cat("to begin the job anew, delete ", job.path().string());
    return fail(std::move(error));
  };
  if (!saved) return give_up(saved.error());
  if (auto& before = *saved) {
    const auto checkpoints = store::RunFolder{before->run.resume}.checkpoints();
    const auto progress = store::newest_progress(checkpoints);
    if (!progress && progress.error().code != Code::NotFound) return give_up(progress.error());
    if (!progress) before.reset();
    launch::notify(before ? cat("the job goes on from ", checkpoints.string())
                          : "the job has no checkpoint yet, and begins anew");
  }
  // Restarted hosts cannot join a minority, and no new run begins while it waits.
  args.set.insert(args.set.begin(), "cluster.minority_timeout=300");
  return plan_first(args, scheduler, script, *saved);
}

// Each process tries to join the job's run, until the job has finished or needs a new run.
Result<launch::Hosting> plan_job(const launch::RunArgs& args, const launch::JobScheduler& scheduler,
                                 const std::string& scheduled, const launch::Session& session) {
  const auto script = launch::find_script(args);
  if (!script) return fail(script.error());
  const auto opened = open_job(args, scheduled);
  if (!opened) return fail(opened.error());
  launch::JobFolder& job = **opened;
  Result<bool> begins = false;
  const auto find = [&] {
    if (!job.has_other_hosts() && scheduler.rank == 0) begins = job.claim();
    const bool may_join = begins && !*begins && !job.is_finished();
    return may_join ? job.keys() : fail(Code::Cancelled, "the job has no run to join");
  };
  auto hosting = plan_other(args, scheduler, *script, session, {find});
  if (!begins) return fail(begins.error());
  if (*begins) hosting = plan_next_run(args, scheduler, *script, job);
  if (job.is_finished()) hosting = launch::Hosting{};
  if (hosting) hosting->job = *opened;
  return hosting;
}

Result<launch::Hosting> plan_script(launch::RunArgs args, const launch::Session& session) {
  auto scheduler = launch::find_job_scheduler();
  if (!scheduler) return fail(scheduler.error());
  if (scheduler->name.empty()) warn_of_unused_machines();
  if (scheduler->locals > 1 && !args.workers) args.workers = 1;  // Each process brings one worker.
  const std::string scheduled = launch::job_of_scheduler();
  launch::hide_job_scheduler(*scheduler);
  launch::add_settings(args, args.set);
  const launch::Election election = launch::elect_first_process(args, *scheduler);
  scheduler->rank = election.rank;
  args.resume = election.resume;
  // The first process of each machine stands for it, and opens a page if the user has named one.
  if (scheduler->local > 0 || (scheduler->rank > 0 && !args.page)) args.page = "off";
  const auto page = launch::open_page(session.monitor, args.page);
  if (!page && scheduler->rank == 0) return fail(page.error());
  if (!page) launch::notify(to_string(page.error()));
  auto hosting = args.resume == "auto" ? plan_job(args, *scheduler, scheduled, session)
                                       : plan_by_rank(args, *scheduler, session);
  if (!hosting) return hosting;
  hosting->page = page.value_or("");
  hosting->verbose = args.verbose;
  hosting->policy_words = args.policy_words.value;
  hosting->compared_machines = election.machines;
  hosting->shares_output =
      scheduler->name == "torchrun" ? scheduler->local > 0 : scheduler->size > 1;
  if (scheduler->name == "torchrun" && !scheduler->has_one_machine() && scheduler->local == 0) {
    hosting->last_notice =
        "torchrun now waits for its other nodes. If one was lost, it ends after 300 s. "
        "If that was its rendezvous node, it may hang until you kill it";
  }
  return hosting;
}

}  // namespace

int cmd_run(const launch::RunArgs& args) {
  return launch::host_run(std::bind_front(plan_script, args));
}

}  // namespace paceline::cli
