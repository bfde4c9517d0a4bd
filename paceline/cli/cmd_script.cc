// `paceline run` starts a PyTorch script on this host, and `paceline join` adds other hosts as
// followers.

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <iostream>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <nlohmann/json.hpp>
#include <unistd.h>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/job_scheduler.h"
#include "paceline/cli/load_config.h"
#include "paceline/cli/output.h"
#include "paceline/cli/prepared.h"
#include "paceline/cli/python.h"
#include "paceline/runtime/joiner.h"
#include "paceline/runtime/process.h"
#include "paceline/store/checkpoint.h"

namespace paceline::cli {
namespace {

constexpr std::string_view kOpenPort = "0.0.0.0:7077";

void notify(const std::string& text) { std::fprintf(stderr, "paceline: %s\n", text.c_str()); }

// The workers divide the cores among them. Otherwise each would take them all.
void set_environment(std::uint32_t workers) {
  const std::uint32_t threads = std::max(1U, std::thread::hardware_concurrency() / workers);
  setenv("OMP_NUM_THREADS", cat(threads).c_str(), 0);
  setenv("PYTHONHASHSEED", "0", 0);  // All workers then iterate sets of strings in the same order.
  unsetenv("PACELINE_JOIN");
  set_package_path();
}

// This host runs the script with this interpreter and this many workers.
struct Script {
  std::string python;
  std::string sha256;
  std::uint32_t workers = 1;
};
Result<Script> look_at(const ScriptArgs& args) {
  if (args.script.empty()) {
    return fail(Code::InvalidArgument, "a script is missing",
                "name it last, followed by its arguments", "SCRIPT");
  }
  const std::string& name = args.script.front();
  const auto text = store::read_file(name);
  if (!text) return fail(Code::NotFound, cat("there is no file ", name), "fix the path", "SCRIPT");
  auto python = find_python();
  if (!python) return fail(python.error());
  Sha256 hash;
  hash.update(std::as_bytes(std::span(*text)));
  Script script{.python = std::move(*python),
                .sha256 = hash.hex(),
                .workers = args.workers.value_or(
                    std::max(1U, static_cast<std::uint32_t>(runtime::visible_gpus().size())))};
  if (script.workers == 0) {
    return fail(Code::InvalidArgument, "nobody trains with 0 workers", "take 1 or more", "-np");
  }
  return script;
}

// Puts this host's command and workers into the spec, and applies the options.
Result<store::RunSpec> on_this_host(store::RunSpec spec, const ScriptArgs& args,
                                    const Script& script) {
  spec.model = {.name = args.script.front(),
                .program = script.python,
                .script = args.script.front(),
                .arguments = args.script};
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

// Tries each address of one proxy.
Result<runtime::Admission> request_slots(const std::vector<net::JoinToken>& keys,
                                         const Script& script) {
  Result<runtime::Admission> admission = fail(Code::NotFound, "there is no run");
  for (const net::JoinToken& key : keys) {
    admission = runtime::request_slots(key, script.workers, script.sha256);
    // The run has answered.
    if (admission || admission.error().code == Code::InvalidArgument) break;
  }
  return admission;
}

int lead(const ScriptArgs& args, const Script& script, const store::RunSpec& before,
         const store::RunFolder& folder, const runtime::FormerRun& former, pid_t guard);
int follow_again(const ScriptArgs& args, const Script& script, const net::JoinToken& key,
                 const std::string& run, int exit_code, pid_t guard);

// Asks the new leader for slots. It may still be starting.
Result<runtime::Admission> await_leader(const net::JoinToken& leader, const Script& script) {
  const auto until = std::chrono::steady_clock::now() + std::chrono::minutes(2);
  const sigset_t stops = runtime::stop_signals();  // They were blocked when the workers started.
  while (true) {
    auto admission = request_slots({leader}, script);
    if (admission || std::chrono::steady_clock::now() > until) return admission;
    const timespec pause{1, 0};  // The proxy opens when the run starts.
    if (sigtimedwait(&stops, nullptr, &pause) > 0) {
      return fail(Code::Cancelled, "stopped while this machine waited for the run's new leader");
    }
  }
}

// Runs this host as a follower. `before` holds the checkpoints that it has copied from an earlier
// leader, if any.
int follow(const ScriptArgs& args, const Script& script, Result<runtime::Admission> admission,
           pid_t guard, const std::filesystem::path& before = {}) {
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
  const runtime::JoinResult result = runtime::join({.admission = std::move(*admission),
                                                    .config = *config,
                                                    .folder = *folder,
                                                    .guard = guard,
                                                    .on_notice = notify});
  runtime::remove_join_token(result.folder);
  if (result.end == runtime::Standby::End::Leads) {
    return lead(args, script, *config, result.folder, {key, run}, guard);
  }
  if (result.end == runtime::Standby::End::Moves) {
    const bool is_back = result.leader.address == key.address;
    notify(is_back
               ? "this machine joins the run again"
               : cat("another machine leads the run now: it goes on at ", result.leader.address));
    const int exit_code = follow(args, script, await_leader(result.leader, script), guard,
                                 result.folder.checkpoints());
    if (exit_code != 0 || is_back) return exit_code;
    return follow_again(args, script, key, run, exit_code, guard);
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

int join_run(const JoinArgs& args, pid_t guard) {
  const auto key = join_token(args);
  if (!key) return report_error(key.error(), false);
  hide_job_scheduler({});
  const auto script = look_at(args);
  if (!script) return report_error(script.error(), false);
  auto admission = request_slots({*key}, *script);
  if (admission) warn_of_a_slow_link(*key);
  return follow(args, *script, std::move(admission), guard);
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

// The user may choose the token in PACELINE_JOIN. On Kubernetes nobody can copy the line that
// `run --open` prints.
Result<std::string> given_token() {
  constexpr std::size_t kShortest = 32;
  const char* const given = std::getenv("PACELINE_JOIN");
  if (given == nullptr) return std::string();
  const auto key = net::parse_join_token(trim(given));
  if (!key) return fail(key.error());
  if (key->token.size() >= kShortest) return key->token;
  return fail(Code::InvalidArgument, "the token is too short to be a secret",
              cat("make one of ", kShortest, " letters: openssl rand -hex 16"), "PACELINE_JOIN");
}

// Returns this machine's addresses, the most likely one first.
std::vector<std::string> own_addresses() {
  std::vector<std::string> found;
  std::vector<std::string> unlikely;  // These belong to containers and virtual machines.
  ifaddrs* all = nullptr;
  if (getifaddrs(&all) != 0) return found;
  for (const ifaddrs* each = all; each != nullptr; each = each->ifa_next) {
    if (each->ifa_addr == nullptr || each->ifa_addr->sa_family != AF_INET) continue;
    if ((each->ifa_flags & IFF_LOOPBACK) != 0 || (each->ifa_flags & IFF_RUNNING) == 0) continue;
    char text[INET_ADDRSTRLEN] = {};
    const auto* address = reinterpret_cast<const sockaddr_in*>(each->ifa_addr);
    inet_ntop(AF_INET, &address->sin_addr, text, sizeof text);
    const std::string_view name = each->ifa_name;
    const bool is_virtual = name.starts_with("docker") || name.starts_with("br-") ||
                            name.starts_with("virbr") || name.starts_with("veth");
    (is_virtual ? unlikely : found).emplace_back(text);
  }
  freeifaddrs(all);
  found.insert(found.end(), unlikely.begin(), unlikely.end());
  return found;
}

// Returns the proxy's address on each network card. The last address works on this host only.
std::vector<net::JoinToken> seen_from_outside(const net::JoinToken& proxy) {
  constexpr std::string_view kAnywhere = "0.0.0.0:";
  if (!proxy.address.starts_with(kAnywhere)) return {proxy};
  const std::string port = proxy.address.substr(kAnywhere.size());
  std::vector<net::JoinToken> keys;
  for (const std::string& each : own_addresses())
    keys.push_back({cat(each, ":", port), proxy.token});
  keys.push_back({cat("127.0.0.1:", port), proxy.token});
  return keys;
}

void invite(const net::JoinToken& proxy, const std::vector<std::string>& script) {
  const std::vector<net::JoinToken> keys = seen_from_outside(proxy);
  std::string text = cat("other machines can join this run. On each, type:\n    paceline join ",
                         net::to_string(keys.front()));
  for (const std::string& word : script) text += cat(" ", quoted(word));
  std::vector<std::string> others;
  for (std::size_t i = 1; i + 1 < keys.size(); ++i) others.push_back(keys[i].address);
  if (!others.empty()) text += cat("\n  or, if that address does not work, with ", join(others));
  notify(text);
}

// Asks for slots in the run that the job's first process has started, or starts soon.
Result<runtime::Admission> await_slots(const JobScheduler& scheduler, const std::string& folder,
                                       const Script& script) {
  const auto until = std::chrono::steady_clock::now() + std::chrono::minutes(5);
  while (true) {
    const auto keys = await_run(scheduler, folder, script.python);
    if (!keys) return fail(keys.error());
    auto admission = request_slots(*keys, script);
    const bool is_final = admission || admission.error().code == Code::InvalidArgument;
    if (is_final || std::chrono::steady_clock::now() > until) return admission;
    // The file may be an earlier run's, or the run may be busy.
    std::this_thread::sleep_for(std::chrono::seconds(1));
  }
}

// After a failover, `former` is the run that this host followed, and `saved` is its spec.
int run_script(RunArgs args, pid_t guard, const std::optional<runtime::FormerRun>& former = {},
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
  const auto script = look_at(args);
  if (!script) return report_error(script.error(), false);
  auto config = saved ? on_this_host(*saved, args, *script) : fresh_spec(args, *script);
  if (!config) return report_error(config.error(), false);
  // The other processes of a scheduler's job do not read the resumed run. They know only the
  // options.
  const std::string rendezvous = runs_folder(args);
  if (scheduler.rank > 0) {
    // All processes may share one folder.
    args.set.push_back(cat("run.dir=", rendezvous, "/others"));
    return follow(args, *script, await_slots(scheduler, rendezvous, *script), guard);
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
  const auto token = args.open.is_given ? given_token() : std::string();
  if (!token) return report_error(token.error(), false);
  withdraw(scheduler, rendezvous);  // An earlier attempt may have left its file.
  const auto prepared = prepare(std::move(*config));
  if (!prepared) return report_error(prepared.error(), false);
  const Prepared& run = *prepared;
  set_environment(run.config.cluster.workers);
  runtime::LaunchOptions options{.config = run.config,
                                 .folder = run.folder,
                                 .paceline = runtime::program_folder() + "/paceline",
                                 .script_sha256 = script->sha256,
                                 .token = *token,
                                 .former = former,
                                 .guard = guard,
                                 .began = began,
                                 .on_notice = notify,
                                 .outside = [](const net::JoinToken& proxy) {
                                   return seen_from_outside(proxy).front().address;
                                 }};
  if (args.open.is_given) {
    options.proxy = args.open.value.empty() ? kOpenPort : args.open.value;
    options.on_proxy = [&](const net::JoinToken& key) { invite(key, args.script); };
  } else if (scheduler.size > 1) {
    options.proxy = "0.0.0.0:0";
  }
  if (scheduler.size > 1) {
    options.on_proxy = [&](const net::JoinToken& key) {
      const Status told = publish(scheduler, rendezvous, script->python, seen_from_outside(key));
      if (!told) notify(to_string(told.error()));
      if (args.open.is_given) invite(key, args.script);
    };
  }
  const runtime::LaunchResult result = runtime::launch(options);
  if (scheduler.size > 1) withdraw(scheduler, rendezvous);
  const report::Json summary = summary_of(run, result);
  if (auto written = write_results(run, result, summary); !written)
    notify(to_string(written.error()));
  if (result.error) report_error(*result.error, false);
  if (result.leader) {
    notify(cat("this machine follows the leader at ", result.leader->address,
               " from now on. What it trained alone is in ", result.folder.checkpoints().string()));
    return follow(args, *script, await_leader(*result.leader, *script), guard);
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
                 const std::string& run, int exit_code, pid_t guard) {
  if (runtime::reconcile({key, run}, 0) != runtime::Reconciliation::ItLeads) return exit_code;
  auto admission = request_slots({key}, script);
  return admission ? follow(args, script, std::move(admission), guard) : exit_code;
}

// This host takes over from a lost leader. The other followers find it by themselves.
int lead(const ScriptArgs& args, const Script& script, const store::RunSpec& before,
         const store::RunFolder& folder, const runtime::FormerRun& former, pid_t guard) {
  RunArgs run;
  static_cast<ScriptArgs&>(run) = args;
  const std::string here = runtime::successor_address(former.proxy.address);
  run.open = {true, here};
  const bool has_checkpoint = !store::newest_checkpoint(folder.checkpoints()).empty();
  run.resume.clear();
  store::RunSpec spec = before;
  if (has_checkpoint) spec.run.resume = folder.path.string();
  notify(cat("the run's first machine is lost; this one leads the run from now on, ",
             has_checkpoint ? "from its newest checkpoint" : "from its beginning"));
  setenv("PACELINE_JOIN", cat(here, "/", former.proxy.token).c_str(), 1);
  const int exit_code = run_script(run, guard, former, std::move(spec));
  if (exit_code != to_int(ExitCode::Terminated)) return exit_code;
  return follow_again(args, script, former.proxy, former.run, exit_code, guard);
}

}  // namespace

int cmd_run(const RunArgs& args) {
  return runtime::guarded([&](pid_t guard) { return run_script(args, guard); });
}

int cmd_join(const JoinArgs& args) {
  return runtime::guarded([&](pid_t guard) { return join_run(args, guard); });
}

}  // namespace paceline::cli
