// `paceline run` begins a run of a PyTorch script. Under a job scheduler only the first process
// does so, and the others join it. With --resume auto, the job's folder decides.

#include <optional>
#include <string>
#include <utility>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/environment.h"
#include "paceline/cli/job_scheduler.h"
#include "paceline/cli/joining.h"
#include "paceline/cli/load_config.h"
#include "paceline/cli/page.h"
#include "paceline/cli/rendezvous.h"
#include "paceline/cli/resuming.h"
#include "paceline/cli/terminal.h"
#include "paceline/net/address.h"
#include "paceline/os/interfaces.h"
#include "paceline/runtime/port.h"
#include "paceline/store/checkpoint.h"

namespace paceline::cli {
namespace {

void warn_of_unused_machines() {
  const std::string machines = variable("SLURM_JOB_NUM_NODES");
  if (!machines.empty() && machines != "1") {
    notify(cat("this Slurm job has ", machines,
               " machines, and trains on one. To use all of them, ",
               "type `srun --no-kill paceline run ...`"));
  }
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
  if (!variable(kInvitationVariable).empty()) {
    // Any port will do, but a firewall may let only the usual one through.
    auto run = open_run(args);
    if (run && !runtime::Port::open({run->listen}))
      run->listen = net::to_string(net::Address{.host = os::any_host()});
    return run;
  }
  if (config.cluster.workers == 0) {
    return fail(Code::InvalidArgument, "nobody trains with 0 workers",
                "add --on HOSTS or --open, or take 1 or more", "-np");
  }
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
    const Status fits = sync::check_workers(config.sync.policy, config.cluster.workers);
    if (!fits) return fail_at(fits.error(), args.sync ? "--sync" : "sync.policy");
  }
  return runtime::NewRun{};
}

Result<Hosting> plan_first(RunArgs args, const JobScheduler& scheduler, const Script& script,
                           const std::optional<store::RunSpec>& before) {
  if (scheduler.size > 1)
    args.set.insert(args.set.begin(), cat("cluster.min_machines=", scheduler.size));
  const auto config = on_this_host(before.value_or(store::script_defaults()), args, script);
  if (!config) return fail(config.error());
  // Each engine saves the optimizer's state in its own format.
  if (before && before->engine() != config->engine()) {
    return fail(Code::InvalidArgument,
                cat(before->run.resume, " trained ",
                    before->is_lockstep() ? "in lockstep" : "on the parameter server",
                    ", and a resumed run keeps its engine"),
                "leave out --sync", "--resume");
  }
  auto run = port_of(args, *config, scheduler);
  if (!run) return fail(run.error());
  run->script_sha256 = script.sha256;
  Hosting hosting{.config = *config, .run = *run};
  hosting.invitation_file = variable(kInvitationVariable);
  if (args.open.is_given) hosting.invitation = script_words(args);
  return hosting;
}

// These processes do not read a resumed run. They know only the options.
Result<Hosting> plan_other(const RunArgs& args, const JobScheduler& scheduler, const Script& script,
                           const Session& session, Joining joining) {
  if (const auto config = on_this_host(store::script_defaults(), args, script); !config)
    return fail(config.error());
  joining.application = {.listens = scheduler.local == 0, .is_secondary = scheduler.local > 0};
  auto hosting = join_run(std::move(joining), args, script, session);
  if (hosting) hosting->is_aside = true;  // All processes may share one folder.
  return hosting;
}

Result<Hosting> plan_by_rank(RunArgs args, const JobScheduler& scheduler, const Session& session) {
  if (!args.job.empty())
    return fail(Code::InvalidArgument, "only --resume auto uses a job's name", "add it", "--job");
  const auto saved = scheduler.rank == 0 ? saved_spec(args) : std::nullopt;
  if (!saved) return fail(saved.error());
  const bool has_hosts = args.open.is_given || !variable(kInvitationVariable).empty();
  if (*saved && !args.workers && (has_hosts || (*saved)->cluster.workers > 0))
    args.workers = (*saved)->cluster.workers;
  const auto script = find_script(args);
  if (!script) return fail(script.error());
  if (scheduler.size == 1) return plan_first(args, scheduler, *script, *saved);
  const auto rendezvous =
      std::make_shared<Rendezvous>(scheduler, runs_folder(args), script->python);
  const Joining joining{.find = [&] { return rendezvous->find(); }};
  auto hosting = scheduler.rank == 0 ? plan_first(args, scheduler, *script, *saved)
                                     : plan_other(args, scheduler, *script, session, joining);
  if (hosting) hosting->rendezvous = rendezvous;
  return hosting;
}

// ---- --resume auto ----

Result<std::shared_ptr<JobFolder>> open_job(const RunArgs& args, const std::string& scheduled) {
  const std::string name = args.job.empty() ? scheduled : args.job;
  if (name.empty() || name.starts_with('.') || name.find('/') != name.npos) {
    return fail(Code::InvalidArgument, "this job needs a name",
                "add --job NAME, without a slash or a leading dot", "--resume auto");
  }
  const double lost_after = with_own_setting(args, "cluster.lost_after").cluster.lost_after;
  auto job =
      std::make_shared<JobFolder>(cat(runs_folder(args), "/jobs/", name), from_seconds(lost_after));
  const std::string command = sha256_hex(script_words(args));
  const auto first = job->open(command);
  if (!first) return fail(first.error());
  // A batch file may train several models under one ID.
  if (*first == command || !args.job.empty()) return job;
  return fail(Code::InvalidArgument,
              cat("the job ", name, " began with another script or other arguments"),
              "give each training its own --job NAME", "--resume auto");
}

Result<Hosting> plan_next_run(RunArgs args, const JobScheduler& scheduler, const Script& script,
                              const JobFolder& job) {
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
    notify(before ? cat("the job goes on from ", checkpoints.string())
                  : "the job has no checkpoint yet, and begins anew");
  }
  // Restarted hosts cannot join a minority, and no new run begins while it waits.
  args.set.insert(args.set.begin(), "cluster.minority_timeout=300");
  return plan_first(args, scheduler, script, *saved);
}

// Each process tries to join the job's run, until the job has finished or needs a new run.
Result<Hosting> plan_job(const RunArgs& args, const JobScheduler& scheduler,
                         const std::string& scheduled, const Session& session) {
  const auto script = find_script(args);
  if (!script) return fail(script.error());
  const auto opened = open_job(args, scheduled);
  if (!opened) return fail(opened.error());
  JobFolder& job = **opened;
  Result<bool> begins = false;
  const auto find = [&] {
    if (!job.has_other_hosts() && scheduler.rank == 0) begins = job.claim();
    const bool may_join = begins && !*begins && !job.is_finished();
    return may_join ? job.keys() : fail(Code::Cancelled, "the job has no run to join");
  };
  auto hosting = plan_other(args, scheduler, *script, session, {find});
  if (!begins) return fail(begins.error());
  if (*begins) hosting = plan_next_run(args, scheduler, *script, job);
  if (job.is_finished()) hosting = Hosting{};
  if (hosting) hosting->job = *opened;
  return hosting;
}

Result<Hosting> plan_script(RunArgs args, const Session& session) {
  auto scheduler = find_job_scheduler();
  if (!scheduler) return fail(scheduler.error());
  if (scheduler->name.empty()) warn_of_unused_machines();
  if (scheduler->locals > 1 && !args.workers) args.workers = 1;  // Each process brings one worker.
  const std::string scheduled = job_of_scheduler();
  hide_job_scheduler(*scheduler);
  add_settings(args, args.set);
  const Election election = elect_first_process(args, *scheduler);
  scheduler->rank = election.rank;
  args.resume = election.resume;
  // The first process of each machine stands for it, and opens a page if the user has named one.
  if (scheduler->local > 0 || (scheduler->rank > 0 && !args.page)) args.page = "off";
  const auto page = open_page(session.monitor, args.page);
  if (!page && scheduler->rank == 0) return fail(page.error());
  if (!page) notify(to_string(page.error()));
  auto hosting = args.resume == "auto" ? plan_job(args, *scheduler, scheduled, session)
                                       : plan_by_rank(args, *scheduler, session);
  if (!hosting) return hosting;
  hosting->page = page.value_or("");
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

int cmd_run(const RunArgs& args) { return host_run(std::bind_front(plan_script, args)); }

}  // namespace paceline::cli
