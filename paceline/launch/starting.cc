#include "paceline/launch/starting.h"

#include <string>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/launch/console/dashboard.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/launch/joining.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/rendezvous.h"
#include "paceline/net/address.h"
#include "paceline/os/interfaces.h"
#include "paceline/runtime/host/port.h"
#include "paceline/store/checkpoint.h"
#include "paceline/sync/registry.h"

namespace paceline::launch {
namespace {

void warn_of_unused_machines() {
  const std::string machines = variable("SLURM_JOB_NUM_NODES");
  if (!machines.empty() && machines != "1") {
    warn(cat("this Slurm job has ", machines, " machines, and trains on one. To use all of them, ",
             "put `srun --no-kill` before the command"));
  }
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
    return invalid("nobody trains with 0 workers", "add --on HOSTS or --open, or use 1 or more",
                   "-np");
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

Result<Hosting> plan_first(RunArgs args, const JobScheduler& scheduler, const Workload& workload) {
  if (scheduler.size > 1)
    args.set.insert(args.set.begin(), cat("cluster.min_machines=", scheduler.size));
  const bool may_grow = scheduler.size > 1 || invites_hosts(args);
  const auto config = workload.make_spec(args, may_grow ? Workers::MayGrow : Workers::Fixed);
  if (!config) return fail(config.error());
  auto run = port_of(args, *config, scheduler);
  if (!run) return fail(run.error());
  run->script_sha256 = workload.script.sha256;
  Hosting hosting{.config = *config, .run = *run};
  hosting.script = script_words(args);
  hosting.invitation_file = variable(kInvitationVariable);
  if (args.open.is_given)
    hosting.invitation = config->is_script() ? hosting.script : input_words(*config);
  return hosting;
}

Result<Hosting> plan_other(const JobScheduler& scheduler, const Workload& workload,
                           const Session& session, Joining joining) {
  joining.application = {.listens = scheduler.local == 0, .is_secondary = scheduler.local > 0};
  auto hosting = join_run(std::move(joining), workload.joining, workload.script, session);
  if (hosting) hosting->is_aside = true;  // All processes may share one folder.
  return hosting;
}

Result<Hosting> plan_by_rank(const RunArgs& args, const JobScheduler& scheduler,
                             const Workload& workload, const Session& session) {
  if (scheduler.size == 1) return plan_first(args, scheduler, workload);
  const auto rendezvous = std::make_shared<Rendezvous>(scheduler, runs_folder(args));
  const double timeout = with_own_setting(args, "cluster.join_timeout").cluster.join_timeout;
  if (auto ok = rendezvous->check_folder(from_seconds(timeout)); !ok) return fail(ok.error());
  const Joining joining{.find = [&] { return rendezvous->find(); }};
  auto hosting = scheduler.rank == 0 ? plan_first(args, scheduler, workload)
                                     : plan_other(scheduler, workload, session, joining);
  if (hosting) hosting->rendezvous = rendezvous;
  return hosting;
}

// ---- --resume auto ----

Result<std::shared_ptr<JobFolder>> open_job(const RunArgs& args, const Workload& workload,
                                            const std::string& scheduled) {
  const std::string name = args.job.empty() ? scheduled : args.job;
  if (name.empty() || name.starts_with('.') || name.find('/') != name.npos) {
    return invalid("this job needs a name", "add --job NAME, without a slash or a leading dot",
                   "--resume auto");
  }
  const double lost_after = with_own_setting(args, "cluster.lost_after").cluster.lost_after;
  auto job =
      std::make_shared<JobFolder>(cat(runs_folder(args), "/jobs/", name), from_seconds(lost_after));
  const std::string command = sha256_hex(workload.identity);
  const auto first = job->open(command);
  if (!first) return fail(first.error());
  // A batch file may train several models under one ID.
  if (*first == command || !args.job.empty()) return job;
  return invalid(cat("the job ", name, " began with another script, configuration or arguments"),
                 "give each training its own --job NAME", "--resume auto");
}

// Returns true if a scheduler such as Kubernetes starts and replaces each process by itself.
bool is_replaced_singly(const RunArgs& args, const JobScheduler& scheduler) {
  return scheduler.size == 1 && !args.job.empty() && variable(kInvitationVariable).empty();
}

Result<Hosting> plan_next_run(RunArgs args, const JobScheduler& scheduler, const Workload& workload,
                              const JobFolder& job) {
  const auto run = job.newest_run();
  if (!run && run.error().code != Code::NotFound) return fail(run.error());
  args.resume = run.value_or("");
  const auto give_up = [&](Error error) {
    const std::string restart = cat("start the job from scratch, delete ", job.path().string());
    if (error.code == Code::InvalidArgument && !error.fix.empty()) {
      error.fix += cat(". To ", restart);
    } else if (error.code != Code::Refused) {
      error.fix = cat("to ", restart);
    }
    return fail(std::move(error));
  };
  if (!args.resume.empty()) {
    const auto before = resumed_spec(args);
    if (!before) return give_up(before.error());
    const auto checkpoints = store::RunFolder{before->run.resume}.checkpoints();
    const auto progress = store::newest_progress(checkpoints);
    if (!progress && progress.error().code != Code::NotFound) return give_up(progress.error());
    if (!progress) args.resume.clear();
    notify(progress ? cat("the job goes on from ", checkpoints.string())
                    : "the job has no checkpoint yet, and starts from scratch");
  }
  // Restarted hosts cannot join a minority, and no new run begins while it waits.
  double minority_timeout = 300;
  if (is_replaced_singly(args, scheduler)) {
    minority_timeout = 2 * with_own_setting(args, "cluster.lost_after").cluster.lost_after;
    // The job has made its first step, and the cluster may have lost machines since.
    if (!args.resume.empty()) args.set.emplace_back("cluster.min_machines=1");
  }
  args.set.insert(args.set.begin(), cat("cluster.minority_timeout=", minority_timeout));
  return plan_first(args, scheduler, workload);
}

// Each process tries to join the job's run, until the job has finished or needs a new run.
Result<Hosting> plan_job(const RunArgs& args, const JobScheduler& scheduler,
                         const Workload& workload, const std::string& scheduled,
                         const Session& session) {
  const auto opened = open_job(args, workload, scheduled);
  if (!opened) return fail(opened.error());
  JobFolder& job = **opened;
  Result<bool> begins = false;
  const auto find = [&] {
    if (!job.has_other_hosts() && scheduler.rank == 0) begins = job.claim();
    const bool may_join = begins && !*begins && !job.is_finished();
    return may_join ? job.keys() : fail(Code::Cancelled, "the job has no run to join");
  };
  Workload joiner = workload;  // plan_next_run() may have lowered the run's minimum.
  std::erase_if(joiner.joining.set, [](const std::string& setting) {
    return setting.starts_with("cluster.min_machines");
  });
  auto hosting = plan_other(scheduler, joiner, session, {find});
  if (!begins) return fail(begins.error());
  if (*begins) hosting = plan_next_run(args, scheduler, workload, job);
  if (job.is_finished()) hosting = Hosting{};
  if (hosting) hosting->job = *opened;
  return hosting;
}

}  // namespace

Result<Hosting> plan_start(RunArgs args, const JobScheduler& scheduler,
                           const FindWorkload& find_workload, const Session& session) {
  if (!args.job.empty() && args.resume != "auto")
    return invalid("only --resume auto uses a job's name", "add it", "--job");
  if (scheduler.name.empty()) warn_of_unused_machines();
  const std::string scheduled = job_of_scheduler();
  hide_job_scheduler(scheduler);
  if (scheduler.locals > 1 && !args.workers) args.workers = workers_of_process(scheduler);
  add_settings(args, args.set);
  // The first process of each machine stands for it, and opens a dashboard if the user has named
  // one.
  if (scheduler.local > 0 || (scheduler.rank > 0 && !args.dashboard)) args.dashboard = "off";
  const auto dashboard = open_dashboard(session.monitor, args.dashboard);
  if (!dashboard && scheduler.rank == 0) return fail(dashboard.error());
  if (!dashboard) warn(to_string(dashboard.error()));
  const auto workload = find_workload(args, scheduler);
  if (!workload) return fail(workload.error());
  auto hosting = args.resume == "auto" ? plan_job(args, scheduler, *workload, scheduled, session)
                                       : plan_by_rank(args, scheduler, *workload, session);
  if (!hosting) return hosting;
  hosting->dashboard = dashboard.value_or("");
  hosting->verbose = args.verbose;
  hosting->local_hosts = scheduler.locals;
  hosting->is_scheduled = scheduler.size > 1 || is_replaced_singly(args, scheduler);
  hosting->shares_output = scheduler.name == "torchrun" ? scheduler.local > 0 : scheduler.size > 1;
  if (scheduler.name == "torchrun" && !scheduler.has_one_machine() && scheduler.local == 0) {
    hosting->last_notice =
        "torchrun now waits for its other nodes. If one was lost, it ends after 300 s. "
        "If that was its rendezvous node, it may hang until you kill it";
  }
  return hosting;
}

bool invites_hosts(const OpenArgs& args) {
  return args.open.is_given || !variable(kInvitationVariable).empty();
}

}  // namespace paceline::launch
