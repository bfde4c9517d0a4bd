// `paceline run` starts a PyTorch script on this host, and `paceline join` adds other hosts as
// followers.

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <functional>
#include <iostream>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <nlohmann/json.hpp>
#include <unistd.h>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/job_scheduler.h"
#include "paceline/cli/load_config.h"
#include "paceline/cli/output.h"
#include "paceline/cli/page.h"
#include "paceline/cli/prepared.h"
#include "paceline/cli/python.h"
#include "paceline/cli/script_command.h"
#include "paceline/cli/terminal.h"
#include "paceline/monitor/poller.h"
#include "paceline/net/interfaces.h"
#include "paceline/runtime/joiner.h"
#include "paceline/runtime/process.h"
#include "paceline/store/checkpoint.h"

namespace paceline::cli {
namespace {

using monitor::Monitor;

constexpr std::uint16_t kOpenPort = 7077;

// The workers divide the cores among them. Otherwise each would take them all.
void set_environment(std::uint32_t workers) {
  const std::uint32_t threads = std::max(1U, std::thread::hardware_concurrency() / workers);
  setenv("OMP_NUM_THREADS", cat(threads).c_str(), 0);
  setenv("PYTHONHASHSEED", "0", 0);  // All workers then iterate sets of strings in the same order.
  unsetenv("PACELINE_JOIN");
  set_package_path();
}

// Puts this host's command and workers into the spec, and applies the options.
Result<store::RunSpec> on_this_host(store::RunSpec spec, const ScriptArgs& args,
                                    const Script& script) {
  spec.model = {.name = args.script.front(),
                .program = script.program,
                .script = args.script.front(),
                .arguments = script.arguments};
  if (std::exchange(spec.cluster.workers, script.workers) != script.workers) {
    spec.cluster.step_floor_ms.clear();
    spec.cluster.batch_sizes.clear();
  }
  std::vector<store::Override> more;
  if (args.step_floor_ms) {
    std::vector<std::string> floors;
    for (const std::string_view floor : split(*args.step_floor_ms, ',')) floors.emplace_back(floor);
    if (floors.size() == 1) floors.resize(script.workers, floors.front());
    more.push_back({"cluster.step_floor_ms", cat("[", join(floors), "]"), "--step-floor-ms"});
  }
  if (args.accept_difference) {  // A follower adds its own to the leader's.
    const std::string& before = spec.cluster.accept_difference;
    more.push_back({"cluster.accept_difference",
                    cat(before, before.empty() ? "" : ",", *args.accept_difference),
                    "--accept-difference"});
  }
  return apply_options(std::move(spec), args, std::move(more));
}

// A follower takes the leader's spec, except for what describes the leader's host.
Result<store::RunSpec> follower_spec(const std::string& of_leader, ScriptArgs args,
                                     const Script& script) {
  auto spec = store::parse_run_spec(of_leader, "the leader's configuration");
  if (!spec) return spec;
  spec->run.dir = store::RunSpec{}.run.dir;
  spec->run.resume.clear();
  spec->cluster.step_floor_ms.clear();
  // The leader has decided these.
  args.sync = args.split_batches = args.local_steps = args.code = std::nullopt;
  spec = on_this_host(std::move(*spec), args, script);
  if (spec) spec->cluster.workers = script.workers;  // The leader has granted so many slots.
  return spec;
}

// ---- join ----

// The environment and standard input keep the token out of the list of processes.
Result<net::JoinToken> join_token(const JoinArgs& args) {
  std::string text = args.key;
  if (const char* const given = std::getenv("PACELINE_JOIN")) text = given;
  if (text == "-") std::getline(std::cin, text);
  return net::parse_join_token(trim(text));
}

// A follower waits in this way for a run that has not begun yet.
struct Wait {
  // It returns the addresses of the run's proxy, as far as they are known by now.
  std::function<Result<std::vector<net::JoinToken>>()> find;
  double seconds = 0;
  bool is_token_typed = false;  // Otherwise another token may belong to an earlier run.
};

Result<runtime::Admission> request_slots(const Wait& wait, const Script& script) {
  const auto keys = wait.find();
  if (!keys) return fail(keys.error());
  std::optional<Error> first;  // The first address is the most likely one.
  for (const net::JoinToken& key : *keys) {
    auto admission = runtime::request_slots(key, script.workers, script.sha256);
    // The run has answered.
    if (admission || admission.error().code == Code::InvalidArgument) return admission;
    if (!first) first = admission.error();
  }
  return fail(first.value_or(Error{Code::NotFound, "there is no run"}));
}

// Asks for slots until the run answers, or the time is up.
Result<runtime::Admission> await_slots(const Wait& wait, const Script& script, pid_t guard) {
  const auto began = std::chrono::steady_clock::now();
  const sigset_t stops = runtime::stop_signals();  // They are blocked once workers have started.
  std::set<std::string> told;
  while (true) {
    auto admission = request_slots(wait, script);
    if (admission) return admission;
    const Error& error = admission.error();
    const bool is_final =
        error.code == Code::InvalidArgument || (error.code == Code::Refused && wait.is_token_typed);
    if (is_final || wait.seconds == 0) return admission;
    const double waited = to_seconds(std::chrono::steady_clock::now() - began);
    if (waited >= wait.seconds) {
      return fail(error.code,
                  cat("this machine has waited ", fixed(waited, 0), " s for the run: ", error.what),
                  cat(error.fix, error.fix.empty() ? "" : "; ",
                      "to wait longer, add --set cluster.join_timeout=SECONDS"));
    }
    if (told.insert(error.what).second) {
      notify(cat("waiting up to ", fixed(wait.seconds - waited, 0),
                 " s for the run to begin: ", error.what));
    }
    const timespec pause{0, 250'000'000};
    if (sigtimedwait(&stops, nullptr, &pause) > 0 || (guard != 0 && getppid() != guard)) {
      return fail(Code::Cancelled, "stopped while this machine waited for the run");
    }
  }
}

Wait wait_at(const net::JoinToken& key, double seconds) {
  return {[key] { return std::vector{key}; }, seconds};
}

int lead(const ScriptArgs& args, const Script& script, const store::RunSpec& before,
         const store::RunFolder& folder, const runtime::FormerRun& former, pid_t guard,
         Monitor& monitor);
int follow_again(const ScriptArgs& args, const Script& script, const net::JoinToken& key,
                 const std::string& run, int exit_code, pid_t guard, Monitor& monitor);

// Asks the new leader for slots. It may still be starting.
Result<runtime::Admission> await_leader(const net::JoinToken& leader, const Script& script,
                                        pid_t guard) {
  constexpr double kSeconds = 120;
  return await_slots(wait_at(leader, kSeconds), script, guard);
}

// Runs this host as a follower. `before` holds the checkpoints that it has copied from an earlier
// leader, if any.
int follow(const ScriptArgs& args, const Script& script, Result<runtime::Admission> admission,
           pid_t guard, Monitor& monitor, const std::filesystem::path& before = {}) {
  if (!admission) return report_error(admission.error(), false);
  const net::JoinToken key{admission->job.proxy, admission->job.token};
  const std::string run = admission->run;
  const auto config = follower_spec(admission->config, args, script);
  if (!config) return report_error(config.error(), false);
  runtime::block_stop_signals();  // This process must live to remove its key file.
  const auto folder = store::make_run_folder(*config, std::chrono::system_clock::now(), run);
  if (!folder) return report_error(folder.error(), false);
  if (auto ok = runtime::write_join_token(*folder, key); !ok) notify(to_string(ok.error()));
  if (!before.empty()) (void)store::adopt_checkpoints(before, folder->checkpoints());
  set_environment(script.workers);
  notify(cat("joined the run ", admission->run, " at ", key.address, " with ", script.workers,
             script.workers == 1 ? " worker" : " workers", "; their output is in ",
             (folder->path / "logs").string()));
  monitor.open_folder(*folder, admission->config, Monitor::Machine::Follower);
  std::optional<monitor::Poller> poller(
      std::in_place, monitor, key, [](const report::Frame& frame) { show_status(frame.status); });
  const runtime::JoinResult result = runtime::join({.admission = std::move(*admission),
                                                    .config = *config,
                                                    .folder = *folder,
                                                    .guard = guard,
                                                    .on_notice = notify});
  poller.reset();
  monitor.close_folder();
  runtime::remove_join_token(result.folder);
  if (result.end == runtime::Standby::End::Leads) {
    return lead(args, script, *config, result.folder, {key, run}, guard, monitor);
  }
  if (result.end == runtime::Standby::End::Moves) {
    const bool is_back = result.leader.address == key.address;
    notify(is_back
               ? "this machine joins the run again"
               : cat("another machine leads the run now: it goes on at ", result.leader.address));
    const int exit_code = follow(args, script, await_leader(result.leader, script, guard), guard,
                                 monitor, result.folder.checkpoints());
    if (exit_code != 0 || is_back) return exit_code;
    return follow_again(args, script, key, run, exit_code, guard, monitor);
  }
  if (result.exit_code == ExitCode::Ok) notify("the run has ended");
  return to_int(result.exit_code);
}

// Two networks may connect the machines, and the name of a host may lead to the slow one.
void warn_of_a_slow_link(const net::JoinToken& proxy) {
  constexpr double kLargeBytes = 4e6;
  constexpr double kLongSeconds = 5;
  const auto status = runtime::ask_for_status(proxy);
  if (!status || !status->contains("parameter_count")) return;
  const auto& count = status->at("parameter_count");
  const double bytes = count.is_number() ? sizeof(float) * count.get<double>() : 0;
  if (bytes < kLargeBytes) return;
  const auto link = runtime::measure_link(proxy);
  if (!link || bytes / link->bytes_per_second < kLongSeconds) return;
  notify(cat("the connection to ", proxy.address, " carries about ",
             fixed(8e-6 * link->bytes_per_second, 1), " Mbit a second, so the model of ",
             fixed(1e-6 * bytes, 0), " MB travels for ", fixed(bytes / link->bytes_per_second, 0),
             " s. If a faster network connects both machines, join with that address"));
}

int join_run(const JoinArgs& args, pid_t guard, Monitor& monitor) {
  const auto key = join_token(args);
  if (!key) return report_error(key.error(), false);
  hide_job_scheduler({});
  const auto script = find_script(args);
  if (!script) return report_error(script.error(), false);
  // Some settings fit only the leader's spec, so follow() reports the wrong ones.
  const auto own = on_this_host(store::script_defaults(), args, *script);
  Wait wait = wait_at(*key, own.value_or(store::RunSpec{}).cluster.join_timeout);
  wait.is_token_typed = true;
  const auto url = open_page(monitor, args.page);
  if (!url) return report_error(url.error(), false);
  auto admission = await_slots(wait, *script, guard);
  if (admission) announce_page(*url);
  if (admission) warn_of_a_slow_link(*key);
  return follow(args, *script, std::move(admission), guard, monitor);
}

// ---- run ----

// Returns the spec of a run that neither resumes nor takes over another run.
Result<store::RunSpec> fresh_spec(const RunArgs& args, const Script& script) {
  store::RunSpec defaults = store::script_defaults();
  auto spec = on_this_host(defaults, args, script);
  if (!spec || spec->sync.local_steps.count != 1) return spec;
  defaults.cluster.servers = 2;  // Each step waits for the servers, and two take half as long.
  return on_this_host(std::move(defaults), args, script);
}

// Returns where the proxy listens, and its token. An empty token means a random one. The user may
// choose port and token in PACELINE_JOIN. Then all machines can start with the same variable.
Result<net::JoinToken> proxy_of(const RunArgs& args, const JobScheduler& scheduler) {
  constexpr std::size_t kShortest = 32;
  if (!args.open.is_given && scheduler.size <= 1) {
    return net::JoinToken{std::string(runtime::kLocalProxy), ""};
  }
  net::Address address{.port = args.open.is_given ? kOpenPort : std::uint16_t{0}};
  std::string token;
  if (const char* const given = std::getenv("PACELINE_JOIN"); given && args.open.is_given) {
    const auto key = net::parse_join_token(trim(given));
    if (!key) return key;
    if (key->token.size() < kShortest) {
      return fail(Code::InvalidArgument, "the token is too short to be a secret",
                  cat("make one of ", kShortest, " letters: openssl rand -hex 16"),
                  "PACELINE_JOIN");
    }
    address = net::parse_address(key->address).value_or(address);
    token = key->token;
  }
  address.host = net::any_host(address.host);
  return net::JoinToken{args.open.value.empty() ? net::to_string(address) : args.open.value, token};
}

// Returns the proxy's address on each network card. The last address works on this host only.
std::vector<net::JoinToken> seen_from_outside(const net::JoinToken& proxy) {
  net::Address address = net::parse_address(proxy.address).value_or(net::Address{});
  const bool has_ipv6 = address.host == "::";
  if (!has_ipv6 && address.host != "0.0.0.0") return {proxy};
  std::vector<std::string> hosts = net::own_hosts();
  if (!has_ipv6) std::erase_if(hosts, net::is_ipv6);
  hosts.emplace_back(has_ipv6 ? "::1" : "127.0.0.1");
  std::vector<net::JoinToken> keys;
  for (const std::string& host : hosts) {
    address.host = host;
    keys.push_back({net::to_string(address), proxy.token});
  }
  return keys;
}

void invite(const net::JoinToken& proxy, const ScriptArgs& args) {
  const std::vector<net::JoinToken> keys = seen_from_outside(proxy);
  const bool is_offline = keys.size() == 1 && keys.front().address != proxy.address;
  std::string text =
      cat(is_offline ? "no other machine can reach this port. To join from this one"
                     : "other machines can join this run. On each",
          ", type:\n    paceline join ", net::to_string(keys.front()), " ", script_words(args));
  std::vector<std::string> others;
  for (std::size_t i = 1; i + 1 < keys.size(); ++i) others.push_back(keys[i].address);
  if (!others.empty()) text += cat("\n  or, if that address does not work, with ", join(others));
  notify(text);
}

// After a failover, `former` is the run that this host followed, and `saved` is its spec.
int run_script(RunArgs args, pid_t guard, Monitor& monitor,
               const std::optional<runtime::FormerRun>& former = {},
               std::optional<store::RunSpec> saved = {}) {
  const auto began = std::chrono::steady_clock::now();
  const auto found = find_job_scheduler();
  if (!found) return report_error(found.error(), false);
  const JobScheduler scheduler = found->value_or(JobScheduler{});
  const char* const machines = std::getenv("SLURM_JOB_NUM_NODES");
  if (!*found && !former && machines != nullptr && machines != std::string_view("1")) {
    notify(cat("this Slurm job has ", machines,
               " machines, and trains on one. To use all of them, ",
               "type `srun --no-kill paceline run ...`"));
  }
  if (scheduler.locals > 1 && !args.workers) args.workers = 1;  // Each process brings one worker.
  hide_job_scheduler(scheduler);
  if (!args.resume.empty() && scheduler.rank == 0) {
    auto resumed = resumed_spec(args);
    if (resumed && !resumed->is_script()) {
      resumed = fail(Code::InvalidArgument, cat(resumed->run.resume, " trains no script"),
                     cat("type: paceline train --resume ", args.resume), "--resume");
    }
    if (!resumed) return report_error(resumed.error(), false);
    saved = std::move(*resumed);
  }
  if (saved && !args.workers) args.workers = saved->cluster.workers;
  if (saved) saved->cluster.min_machines = 1;  // It held for the earlier start only.
  if (scheduler.size > 1) {
    args.set.insert(args.set.begin(), cat("cluster.min_machines=", scheduler.size));
  }
  if (args.min_machines) args.set.push_back(cat("cluster.min_machines=", *args.min_machines));
  const auto script = find_script(args);
  if (!script) return report_error(script.error(), false);
  auto config = saved ? on_this_host(*saved, args, *script) : fresh_spec(args, *script);
  if (!config) return report_error(config.error(), false);
  // The other processes of a scheduler's job do not read the resumed run. They know only the
  // options.
  const std::string rendezvous = runs_folder(args);
  if (scheduler.rank > 0) {
    // All processes may share one folder.
    args.set.push_back(cat("run.dir=", rendezvous, "/others"));
    // Each machine opens a named page once. Otherwise the first process's page is enough.
    const auto url = open_page(monitor, scheduler.local == 0 ? args.page.value_or("off") : "off");
    url ? announce_page(*url) : notify(to_string(url.error()));
    const Wait wait{[&] { return find_run(scheduler, rendezvous, script->python); },
                    config->cluster.join_timeout};
    return follow(args, *script, await_slots(wait, *script, guard), guard, monitor);
  }
  if (!args.open.is_given && config->cluster.min_machines > scheduler.size) {
    return report_error({Code::InvalidArgument,
                         cat("the run would wait for ", config->cluster.min_machines,
                             " machines, but only ", scheduler.size, " can reach it"),
                         "add --open", "--min-machines"},
                        false);
  }
  // Otherwise other machines may bring more workers.
  if (!args.open.is_given && scheduler.size <= 1 &&
      config->sync.split_batches == store::SplitBatches::Off) {
    Status fits = sync::check_workers(config->sync.policy, config->cluster.workers);
    if (!fits) {
      fits.error().where = args.sync ? "--sync" : "sync.policy";
      return report_error(fits.error(), false);
    }
  }
  const auto proxy = proxy_of(args, scheduler);
  if (!proxy) return report_error(proxy.error(), false);
  const auto url = former ? "" : open_page(monitor, args.page);  // A follower has its page already.
  if (!url) return report_error(url.error(), false);
  withdraw(scheduler, rendezvous);  // An earlier attempt may have left its file.
  const auto prepared = prepare(std::move(*config));
  if (!prepared) return report_error(prepared.error(), false);
  const Prepared& run = *prepared;
  set_environment(run.config.cluster.workers);
  runtime::LaunchOptions options{
      .config = run.config,
      .folder = run.folder,
      .paceline = runtime::program_folder() + "/paceline",
      .script_sha256 = script->sha256,
      .proxy = proxy->address,
      .token = proxy->token,
      .former = former,
      .guard = guard,
      .began = began,
      .on_notice = notify,
      .outside = [](const net::JoinToken& key) { return seen_from_outside(key).front().address; }};
  options.on_proxy = [&](const net::JoinToken& key) -> Status {
    if (args.open.is_given) invite(key, args);
    if (scheduler.size <= 1) return {};
    return publish(scheduler, rendezvous, script->python, seen_from_outside(key));
  };
  options.on_frame = [&](const report::Frame& frame) {
    monitor.add(frame);
    show_status(frame.status);
  };
  monitor.open_folder(run.folder, store::to_toml(run.config), Monitor::Machine::Leader);
  announce_page(*url);
  const runtime::LaunchResult result = runtime::launch(options);
  monitor.close_folder();
  if (scheduler.size > 1) withdraw(scheduler, rendezvous);
  const report::Json summary = summary_of(run, result);
  monitor.set_summary(summary);
  if (auto written = write_results(run, result, summary); !written)
    notify(to_string(written.error()));
  if (result.error) notify(to_string(*result.error));
  if (result.leader) {
    notify(cat("this machine follows the leader at ", result.leader->address,
               " from now on. What it trained alone is in ", result.folder.checkpoints().string()));
    return follow(args, *script, await_leader(*result.leader, *script, guard), guard, monitor);
  }
  if (result.setup_seconds) {
    notify(cat(report::outcome_text(run.config, result.stats), "; ", where_the_model_is(result)));
  } else if (!result.error && result.exit_code == ExitCode::Ok) {
    notify(
        "the script did not train through Paceline: does it call paceline.prepare(model, "
        "optimizer, loader), and use the loader?");
  }
  return to_int(result.exit_code);
}

// Follows the run's first leader if it is back. Otherwise the run is over.
int follow_again(const ScriptArgs& args, const Script& script, const net::JoinToken& key,
                 const std::string& run, int exit_code, pid_t guard, Monitor& monitor) {
  if (runtime::reconcile({key, run}, 0) != runtime::Reconciliation::ItLeads) return exit_code;
  auto admission = request_slots(wait_at(key, 0), script);
  return admission ? follow(args, script, std::move(admission), guard, monitor) : exit_code;
}

// This host takes over from a lost leader. The other followers find it by themselves.
int lead(const ScriptArgs& args, const Script& script, const store::RunSpec& before,
         const store::RunFolder& folder, const runtime::FormerRun& former, pid_t guard,
         Monitor& monitor) {
  RunArgs run;
  static_cast<ScriptArgs&>(run) = args;
  const std::string here = runtime::successor_address(former.proxy.address);
  run.open = {true, here};
  run.min_machines = 1;  // The run goes on with the machines that are left.
  const bool has_checkpoint = !store::newest_checkpoint(folder.checkpoints()).empty();
  run.resume.clear();
  store::RunSpec spec = before;
  if (has_checkpoint) spec.run.resume = folder.path.string();
  notify(cat("the run's first machine is lost; this one leads the run from now on, ",
             has_checkpoint ? "from its newest checkpoint" : "from its beginning"));
  setenv("PACELINE_JOIN", cat(here, "/", former.proxy.token).c_str(), 1);
  const int exit_code = run_script(run, guard, monitor, former, std::move(spec));
  if (exit_code != to_int(ExitCode::Terminated)) return exit_code;
  return follow_again(args, script, former.proxy, former.run, exit_code, guard, monitor);
}

}  // namespace

int cmd_run(const RunArgs& args) {
  return monitored([&](pid_t guard, Monitor& monitor) { return run_script(args, guard, monitor); });
}

int cmd_join(const JoinArgs& args) {
  return monitored([&](pid_t guard, Monitor& monitor) { return join_run(args, guard, monitor); });
}

}  // namespace paceline::cli
