#include "paceline/launch/hosting.h"

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <span>
#include <utility>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/launch/console/dashboard.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/initial_model.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/own_data.h"
#include "paceline/launch/partitions.h"
#include "paceline/launch/python.h"
#include "paceline/launch/resuming.h"
#include "paceline/launch/script_files.h"
#include "paceline/launch/slurm_batch.h"
#include "paceline/monitoring/dashboard/dashboard.h"
#include "paceline/monitoring/report/outcome_text.h"
#include "paceline/monitoring/report/report.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/net/address.h"
#include "paceline/os/cores.h"
#include "paceline/os/file.h"
#include "paceline/os/interfaces.h"
#include "paceline/os/process.h"
#include "paceline/os/secret_file.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/runtime/host/port.h"
#include "paceline/store/checkpoint.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/prepared/data_set.h"

namespace paceline::launch {
namespace {

using runtime::HostResult;

// ---- before the run ----

void notify_of_damage(const Error& damage) { warn(to_string(damage)); }

// Without train.patience nothing would replace the best model, and it would hide the new result.
Status adopt_models(const store::RunSpec& config, const store::RunFolder& from,
                    const store::RunFolder& to) {
  const Status adopted = store::adopt_checkpoints(from.checkpoints(), to.checkpoints());
  if (!adopted || config.train.patience == 0) return adopted;
  return store::adopt_best_model(from, to, notify_of_damage);
}

// The copy has only the weights, so the optimizer, the budget and the sample order begin afresh.
Status write_initial_model(const store::RunSpec& config, const core::Checkpoint& trained,
                           const store::RunFolder& folder) {
  const core::Checkpoint weights{.shards = trained.shards,
                                 .tensors = trained.tensors,
                                 .inputs = trained.inputs,
                                 .dataset_size = trained.dataset_size};
  notify(cat("starting from the weights in ", trained.file));
  return store::write_weights(folder.initial_model(), weights, config.unit());
}

// Makes the run's folder, with the spec and with the model that the run goes on from. The paths
// that workers open become absolute, so that a worker may change its working directory.
Result<store::RunFolder> make_folder(store::RunSpec& config, const std::string& follows,
                                     bool is_aside) {
  if (std::string& program = config.model.program; !program.empty())
    program = store::absolute_path(program);
  for (const store::DataPath& path : store::data_paths(config.data))
    config.data.*path.member = store::absolute_path(config.data.*path.member);
  if (config.is_script() && config.run.id.empty()) {
    config.run.id = cat("paceline-", runtime::draw_process_id());
  }
  std::optional<store::RunFolder> before;
  if (!config.run.resume.empty()) {
    auto found = store::find_run(config.run.dir, config.run.resume);
    if (!found) return found;
    before = std::move(*found);
  }
  std::shared_ptr<const core::Checkpoint> initial;
  if (!config.model.init_from.empty() && follows.empty()) {
    const auto run = find_initial_run(config);
    if (!run) return fail(run.error());
    config.model.init_from = *run;
    const auto model = read_initial_model(config);
    if (!model) return fail(model.error());
    initial = *model;
  }
  os::block_stop_signals();  // A run that has a folder must live to write its summary.
  auto folder = store::make_run_folder(config, std::chrono::system_clock::now(), follows, is_aside);
  if (!folder) return folder;
  Status filled;
  if (before) filled = adopt_models(config, *before, *folder);
  if (initial && filled) filled = write_initial_model(config, *initial, *folder);
  return filled ? folder : fail(filled.error());
}

// Tells the job's other processes of this host. The first host adds its keys once its port is open.
Status enter_job(const Hosting& hosting, const std::string& run) {
  if (Status entered = hosting.job->enter(run); !entered || !hosting.admission) return entered;
  const cluster::ClusterMap& map = hosting.admission->map;
  const std::string& address = map.find(hosting.admission->self)->offer.address;
  return address.empty() ? hosting.job->publish({}) : hosting.job->publish({{address, map.token}});
}

// Each worker is rank 0 of its own group of one. python/paceline/_patches/torchrun.py lets such a
// group meet in memory, so it needs no port.
void set_variables_of_torchrun() {
  for (const char* name : {"RANK", "LOCAL_RANK", "GROUP_RANK", "MASTER_PORT"}) setenv(name, "0", 1);
  for (const char* name : {"WORLD_SIZE", "LOCAL_WORLD_SIZE"}) setenv(name, "1", 1);
  setenv("MASTER_ADDR", "127.0.0.1", 1);
}

void set_environment_of_children(const Hosting& hosting) {
  const store::RunSpec& config = hosting.config;
  unsetenv(kJoinVariable);
  unsetenv(kInvitationVariable);
  unsetenv(kOwnerKeyVariable);
  if (!config.is_script()) return;
  // The workers divide the cores among them. Otherwise each would take them all.
  const unsigned cores = os::usable_cores(hosting.local_hosts);
  const auto threads = std::max(1U, cores / std::max(1U, config.cluster.workers));
  setenv("OMP_NUM_THREADS", cat(threads).c_str(), 0);
  setenv("PYTHONHASHSEED", "0", 0);  // All workers then iterate sets of strings in the same order.
  if (config.cluster.torchrun_env) set_variables_of_torchrun();
  set_package_path();
}

void say_changed_settings(const store::RunSpec& config) {
  const auto defaults =
      store::config_keys(config.is_script() ? store::script_defaults() : store::RunSpec{});
  auto usual = defaults.begin();
  for (const store::KeyDoc& key : store::config_keys(config)) {
    if (key.value != usual++->value) notify(cat(key.key, " = ", key.value));
  }
}

// Only the user's own files have a manifest.
std::optional<trainers::Manifest> manifest_of(const store::RunSpec& config) {
  if (config.data.prepared.empty()) return std::nullopt;
  return trainers::describe_data(config.data).value_or(trainers::DataInfo{}).manifest;
}

void say_beginning(const Hosting& hosting, const store::RunFolder& folder) {
  const store::RunSpec& config = hosting.config;
  if (const auto manifest =
          hosting.shares_output && hosting.admission ? std::nullopt : manifest_of(config)) {
    for (const std::string& notice : preparation_report(config.data, *manifest)) notify(notice);
    for (const std::string& notice : holdings_report(config)) notify(notice);
  }
  const std::string workers = counted(config.cluster.workers, "worker");
  if (const auto& admission = hosting.admission) {
    notify(cat("joined the run ", admission->run, " at ", admission->address, " with ", workers,
               "; their output is in ", (folder.path / "logs").string()));
    if (!admission->notice.empty()) notify(admission->notice);
  } else if (!config.is_script()) {
    const std::string& code = config.code.scheme;
    notify(cat(config.sync.policy, code == "none" ? "" : cat(" under ", code), ", ", workers, ", ",
               counted(config.cluster.servers, "server"), "; ", folder.path.string()));
  }
  announce_dashboard(hosting.dashboard);
}

// ---- the run ----

bool is_leader_in(const monitoring::Json& status, HostId host) {
  return std::ranges::any_of(monitoring::list(status, "hosts"), [&](const monitoring::Json& each) {
    return monitoring::field(each, "id") == host && monitoring::field(each, "leader") == true;
  });
}

// Two networks may connect the machines, and the name of a host may lead to the slow one.
void warn_of_a_slow_link(const std::string& address, double bytes_per_second, double parameters) {
  constexpr double kLargeBytes = 4e6;
  constexpr double kLongSeconds = 5;
  const double bytes = sizeof(float) * parameters;
  if (bytes < kLargeBytes || bytes / bytes_per_second < kLongSeconds) return;
  warn(cat("the connection to ", address, " carries about ", fixed(8e-6 * bytes_per_second, 1),
           " Mbit/s, so sending the model of ", fixed(1e-6 * bytes, 0), " MB takes ",
           fixed(bytes / bytes_per_second, 0),
           " s. If a faster network connects both machines, join with that address"));
}

bool has_loopback_address(const net::JoinToken& key) {
  return runtime::is_loopback(runtime::ip_of(key.address));
}

// Tells the user what to type on other machines.
void invite(const Hosting& hosting, const std::vector<net::JoinToken>& keys) {
  if (!hosting.invitation) return;
  const bool needs_tunnel = has_loopback_address(keys.front());
  if (needs_tunnel && !hosting.invitation_file.empty()) return;  // `--on` makes the tunnels.
  std::vector<std::string> others;
  for (const net::JoinToken& key : std::span(keys).subspan(1)) {
    if (!has_loopback_address(key)) others.push_back(key.address);
  }
  const std::string also = others.empty() ? "" : cat(" (it also listens at ", join(others), ")");
  const std::string who =
      needs_tunnel ? cat("only this machine, or a tunnel to it, can join the run", also, ". There")
                   : cat("other machines can join this run", also, ". On each");
  const std::string& words = *hosting.invitation;
  const char* const gap = hosting.invitation_file.empty() ? "\n    " : " ";  // `--on` has no room.
  // No script has run yet, so nobody knows whether its data is partitioned.
  const bool may_be_partitioned = hosting.config.is_script() && hosting.config.sync.policy == "bsp";
  const bool has_arguments =
      words.find(' ') != std::string::npos && hosting.invitation_file.empty();
  notify(cat(who, ", type:", gap, "paceline join ", net::to_string(keys.front()),
             words.empty() ? "" : " ", words));
  if (may_be_partitioned && has_arguments)
    notify("those are this machine's arguments. A machine with its own data may need other ones");
}

HostResult run_agent(Hosting& hosting, const store::RunFolder& folder, const Session& session) {
  using Machine = monitoring::Monitor::Machine;
  monitoring::Monitor& monitor = session.monitor;
  const bool is_first = !hosting.admission;
  const HostId self = is_first ? cluster::kFirstHost : hosting.admission->self;
  monitor.open_folder(folder, store::to_toml(hosting.config),
                      is_first ? Machine::First : Machine::Other);
  if (const store::RunSpec& config = hosting.config; is_first && !config.run.resume.empty()) {
    if (const auto earlier = store::find_run(config.run.dir, config.run.resume))
      monitor.resume(*earlier);
  }
  say_beginning(hosting, folder);
  if (hosting.verbose) say_changed_settings(hosting.config);
  const std::string address = is_first ? "" : hosting.admission->address;
  double unjudged_rate = is_first ? 0 : hosting.admission->link.bytes_per_second;
  bool led = is_first;
  const auto on_frame = [&](const monitoring::Frame& frame) {
    monitor.add(frame);
    const bool leads = is_leader_in(frame.status, self);
    if (!std::exchange(led, leads) && leads) store::take_latest(hosting.config.run.dir, folder);
    if (is_first || leads) monitor.add_to_tensorboard(frame);
    if (is_first || leads || !hosting.shares_output) show_status(frame.status);
    const double parameters = monitoring::number(frame.status, "parameter_count").value_or(0);
    if (unjudged_rate > 0 && parameters > 0)
      warn_of_a_slow_link(address, std::exchange(unjudged_rate, 0), parameters);
  };
  std::string unwritten_file = hosting.invitation_file;
  const auto on_invitation = [&](const std::vector<net::JoinToken>& keys) {
    invite(hosting, keys);
    if (const std::string file = std::exchange(unwritten_file, {}); !file.empty()) {
      std::string text = folder.path.string();
      for (const net::JoinToken& key : keys) text += cat("\n", net::to_string(key));
      if (Status written = os::write_secret(file, text); !written) return written;
    }
    if (hosting.job) return hosting.job->publish(keys);
    return is_first && hosting.rendezvous ? hosting.rendezvous->publish(keys) : Status{};
  };
  HostResult result = runtime::run_host(
      {.config = hosting.config,
       .folder = folder,
       .paceline = os::program_folder() + "/paceline",
       .run = hosting.run,
       .admission = std::move(hosting.admission),
       .is_scheduled = hosting.is_scheduled,
       .resumes_on_restart = hosting.job != nullptr,
       .supervisor = session.supervisor,
       .began = session.began,
       .on_notice = notify_about,
       .on_detail = hosting.verbose ? notify : nullptr,
       .on_frame = on_frame,
       .on_history = [&](const monitoring::Json& history) { monitor.restore(history); },
       .on_pause = [&](Duration time) { monitor.expect_silence(time); },
       .is_watched = [&] { return monitor.is_watched(); },
       .on_invitation = on_invitation});
  monitor.close_folder();
  return result;
}

// ---- after the run ----

store::RunFolder folder_of_the_model(const HostResult& result) {
  return result.saved.elsewhere.empty() ? result.folder : store::RunFolder{result.saved.elsewhere};
}

std::shared_ptr<const core::Checkpoint> best_model_of(const store::RunSpec& config,
                                                      const HostResult& result) {
  if (config.train.patience == 0) return nullptr;
  const auto best = store::read_best_model(result.folder, notify_of_damage);
  if (!best && best.error().code != Code::NotFound) notify_of_damage(best.error());
  return best.value_or(nullptr);
}

std::optional<monitoring::DataFacts> data_facts(const store::RunSpec& config) {
  const auto manifest = manifest_of(config);
  if (!manifest) return std::nullopt;
  const trainers::Baseline baseline = trainers::baseline_of(*manifest);
  return monitoring::DataFacts{.labels = manifest->schema.labels,
                               .class_counts = manifest->training_set().class_counts,
                               .baseline_accuracy = baseline.accuracy,
                               .baseline_loss = baseline.loss,
                               .train_samples = manifest->training_set().rows};
}

monitoring::Json summary_of(store::RunSpec config, const HostResult& result) {
  config.cluster.servers = result.servers;
  return monitoring::summary_json(config, result.stats,
                                  {.run = result.folder.name(),
                                   .exit_code = result.exit_code,
                                   .setup_seconds = result.setup_seconds,
                                   .error = result.error,
                                   .saved = result.saved,
                                   .logged_loss = monitoring::number(result.status, "train_loss"),
                                   .best = best_model_of(config, result),
                                   .folder = result.folder.path,
                                   .data = data_facts(config),
                                   .remote_best = result.remote_best,
                                   .status = result.status});
}

// Writes the summary and the report into the folder that has the model.
Status write_results(const Hosting& hosting, const HostResult& result,
                     const monitoring::ReportRun& shown) {
  const std::string html = monitoring::report_html(monitoring::page_data({&shown, 1}));
  const std::string text = monitoring::summary_text(shown.summary);
  const store::RunFolder folder = folder_of_the_model(result);
  // The run's own folder may still take a small file, which then names the model.
  if (folder.path != result.folder.path) (void)store::write_file(result.folder.summary(), text);
  Status ok = store::write_file(folder.summary(), text);
  if (ok) ok = store::write_file(folder.report(), html);
  if (ok && !hosting.report.empty()) ok = write_named_file(hosting.report, html);
  return ok;
}

// The statistics of a run that has not ended in order may be older than its model.
bool has_trained_nothing(const HostResult& result) {
  return result.stats.phase == core::Phase::Done && result.stats.samples.applied == 0;
}

constexpr const char* kUnsavedVariables =
    "; the run saves a loop's own variables only if paceline.state() registers them";

// Returns the words that follow the model's path. They are empty if nothing is left to do.
std::string resume_advice(const Hosting& hosting, const HostResult& result) {
  if (result.exit_code == ExitCode::Ok || result.saved.is_complete) return {};
  if (has_trained_nothing(result)) return {};
  // A later training may use results of the earlier ones, which no checkpoint has (ADR 21).
  const monitoring::Json start = parse_json_or_null(result.stats.start, kLocalJson);
  if (monitoring::whole_number(monitoring::field(start, "phase"), "training") > 0)
    return "; a run cannot be resumed after the script's first training";
  const std::string consent = option_for_resume(hosting.config, result.stats);
  const char* const remedy = consent.empty() ? "" : kUnsavedVariables;
  const char* const price = consent.empty() ? "" : ", but they start again";
  // `--on` fetches the model next, and gives its own advice.
  if (!result.remote_model.empty()) {
    if (!hosting.invitation_file.empty())
      return consent.empty() ? "" : cat(remedy, "; a resume needs", consent);
    return cat(remedy, "; --resume", consent.empty() ? "" : " RUN", consent,
               " on that machine goes on from there", price);
  }
  const store::RunFolder folder = folder_of_the_model(result);
  std::error_code error;
  const bool is_latest =
      std::filesystem::equivalent(store::RunSpec{}.run.dir + "/latest", folder.path, error);
  const std::string run = is_latest ? "latest" : launch::quoted(folder.path.string());
  const store::RunSpec& config = hosting.config;
  const bool is_launched = hosting.is_scheduled || !hosting.invitation_file.empty();
  const bool reopens = result.is_cut_off && !is_launched;
  if (config.is_script() && !reopens)
    return cat(remedy, "; --resume ", run, consent, " goes on from there", price);
  const char* const options = reopens || lacks_partitions(config.data) ? " --open" : "";
  const std::string inputs = config.is_script() ? hosting.script : input_words(config);
  return cat(remedy, "; to go on, type: paceline ", config.is_script() ? "run" : "train",
             " --resume ", run, consent, options, inputs.empty() ? "" : " ", inputs);
}

// `prefix` stands before the path of a model that is saved.
std::string where_the_model_is(const Hosting& hosting, const HostResult& result,
                               std::string_view prefix) {
  const store::SavedFiles& saved = result.saved;
  const store::RunFolder folder = folder_of_the_model(result);
  const std::string resume = resume_advice(hosting, result);
  if (!result.remote_model.empty()) return cat(prefix, result.remote_model, resume);
  if (!saved.model.empty())
    return cat(prefix, (folder.checkpoints() / saved.model).string(), resume);
  if (result.is_cut_off && !saved.older.empty()) {
    return cat("this machine's newest model is in ", (folder.checkpoints() / saved.older).string(),
               resume);
  }
  const std::string problem = cat("Paceline did not save the last model: ", saved.problem);
  if (saved.older.empty()) return problem;
  return cat(problem, "; an earlier one is in ", (folder.checkpoints() / saved.older).string(),
             resume);
}

// Returns the name of the main worker's host, unless it is this host.
std::optional<std::string> remote_main_host(const store::RunFolder& folder) {
  const monitoring::Json map = read_last_map(folder);
  const std::uint64_t main = monitoring::whole_number(map, "main_worker");
  for (const monitoring::Json& host : monitoring::list(map, "hosts")) {
    const std::uint64_t first = monitoring::whole_number(host, "first_worker");
    const bool has_main = main >= first && main - first < monitoring::whole_number(host, "workers");
    if (has_main && monitoring::field(host, "id") != monitoring::field(map, "self"))
      return monitoring::text(host, "name");
  }
  return std::nullopt;
}

// python/paceline/_base/saved_folders.py writes the list.
void name_saved_folders(const store::RunFolder& folder) {
  constexpr std::size_t kMaxNames = 5;
  const std::string listing = store::read_file(folder.path / "saved-folders").value_or("");
  std::vector<std::string> names;
  for (const std::string_view name : split(listing, '\0')) {
    if (!name.empty() && !store::is_missing(name)) names.emplace_back(name);
  }
  if (names.empty()) return;
  const auto newest = std::span(names).last(std::min(names.size(), kMaxNames));
  notify(cat("the script has saved on ", runtime::machine_name(), ", most recently in ",
             join(newest)));
}

void say_trouble(const HostResult& result) {
  if (result.is_script_cut_short)
    warn("the main script did not reach its end, so its files may be missing");
  if (result.error) notify(to_string(*result.error));
}

// Standard output belongs to the script.
void say_result_of_script(const Hosting& hosting, const HostResult& result,
                          const monitoring::ReportRun& shown) {
  const store::RunSpec& config = hosting.config;
  const bool has_ended_well = !result.error && result.exit_code == ExitCode::Ok;
  if (result.setup_seconds && result.stats.phase < core::Phase::Finishing && has_ended_well)
    return;  // Another machine has finished the run, and this one's statistics are old.
  if (result.error && has_trained_nothing(result)) return notify(to_string(*result.error));
  if (result.is_refused) {
    if (result.setup_seconds) notify(where_the_model_is(hosting, result, "the model is in "));
    return notify(to_string(*result.error));
  }
  if (result.setup_seconds) {
    std::string model = where_the_model_is(hosting, result, "");
    if (const std::string files = main_files_text(result.folder); !files.empty())
      model += cat("; the main script has saved ", files);
    else if (result.saved.is_complete && !result.saved.model.empty())
      model += "; if your script saves its own model, use that one";
    const auto main_host = remote_main_host(result.folder);
    if (main_host) model += cat("; the main script saves its files on ", *main_host);
    // A calm run prints ten lines at most. The dashboard and the plan take two of them, and a
    // framework's notes up to two. `--open`, `--on` and `-np 0` take up to three.
    const bool invites = hosting.invitation || !hosting.invitation_file.empty();
    const std::size_t room = monitoring::kClosingLines - (invites ? 1 : 0);
    for (const std::string& line :
         monitoring::outcome_lines(config, result.stats, shown, model, room))
      notify(line);
  } else if (has_ended_well && !config.run.resume.empty() && !result.saved.model.empty()) {
    notify(cat("no steps were left; ", where_the_model_is(hosting, result, "the model is in ")));
  } else if (!result.saved.model.empty() && result.stats.samples.applied > 0 &&
             (has_ended_well || result.is_script_cut_short)) {
    // The training was so short that this host has heard of it only when it took the lead.
    notify(where_the_model_is(hosting, result, "the model is in "));
  } else if (has_ended_well) {
    notify("the run has completed no step");
  }
  say_trouble(result);
}

void say_result_of_model(const Hosting& hosting, const HostResult& result,
                         const monitoring::ReportRun& shown, bool has_report) {
  const monitoring::Json& summary = shown.summary;
  if (result.error) {
    report_error(*result.error, hosting.json);
  } else if (hosting.json) {
    print_json(summary);
  } else {
    print(monitoring::brief_text(shown,
                                 has_report ? folder_of_the_model(result).report().string() : ""));
  }
  std::fflush(stdout);
  // An error before training began says itself why there is no model.
  if (result.error && !result.setup_seconds) return;
  if (!monitoring::field(summary, "best").is_object())
    return notify(where_the_model_is(hosting, result, "the model is in "));
  const std::filesystem::path best = result.folder.path / monitoring::text(summary, "model_file");
  const bool is_all_here = result.saved.is_complete && result.exit_code == ExitCode::Ok;
  notify(cat(
      "the model is in ", best.lexically_normal().string(),
      is_all_here ? "" : cat("; ", where_the_model_is(hosting, result, "the last one is in "))));
}

void finish(const Hosting& hosting, const HostResult& result, monitoring::Monitor& monitor) {
  if (!result.has_led) {
    say_trouble(result);
    if (result.is_cut_off) notify(where_the_model_is(hosting, result, "the model is in "));
    return;
  }
  const monitoring::ReportRun shown = monitor.set_summary(summary_of(hosting.config, result));
  const Status written = write_results(hosting, result, shown);
  if (!written) warn(to_string(written.error()));
  hosting.config.is_script() ? say_result_of_script(hosting, result, shown)
                             : say_result_of_model(hosting, result, shown, written.has_value());
}

// A scheduler never restarts a process that has exited with 0. So that code must mean that the
// whole job has finished, and each host waits as long as the main script lives.
ExitCode leave_job(const Hosting& hosting, const std::string& run, const HostResult& result,
                   int supervisor) {
  JobFolder& job = *hosting.job;
  if (const Status noted = result.has_finished ? job.finish(run) : Status{}; !noted)
    warn(to_string(noted.error()));
  job.leave();
  if (result.has_finished || result.exit_code != ExitCode::Ok) return result.exit_code;
  while (job.has_other_hosts() && !job.is_finished() && job.newest_run() == run) {
    if (!pause_unless_stopped(supervisor)) break;
  }
  if (job.is_finished()) return ExitCode::Ok;
  const std::string consent = option_for_resume(hosting.config, result.stats);
  notify(cat("the job has not finished", consent.empty() ? "" : kUnsavedVariables,
             ". It goes on when it starts again", consent.empty() ? "" : " with", consent));
  return ExitCode::Terminated;
}

// Only a job with --resume auto may start again, because any other would train from scratch.
void end_orphaned_job(const Hosting& hosting, const HostResult& result) {
  // The main script may outlast the leader.
  const bool awaits_script = hosting.config.is_script() && result.exit_code == ExitCode::Ok;
  const bool is_last = awaits_script ? result.has_finished : result.has_led;
  if (!hosting.job) {
    // A leader that was cut off gives up, while the other hosts may still train.
    const bool was_cut_off = result.error && result.exit_code == ExitCode::Terminated;
    if (is_last && !was_cut_off) cancel_batch_job();
  } else if (hosting.job->is_finished()) {
    if (is_last) requeue_batch_job();
  } else if (hosting.job->outlives_other_hosts() && !hosting.job->is_finished()) {
    cancel_batch_job();
  }
}

int run_planned(Hosting hosting, const Session& session) {
  if (hosting.job && hosting.job->is_finished()) {
    notify(cat("this job has finished. To train again, give another --job NAME, or delete ",
               hosting.job->path().string()));
    return to_int(ExitCode::Ok);
  }
  // Another run may have the port. A new folder would become `latest`, and hide that run.
  if (const std::string& listen = hosting.run.listen; !listen.empty()) {
    if (const auto port = runtime::Port::open({listen}); !port)
      return report_error(port.error(), hosting.json);
  }
  if (const std::string& resumed = hosting.config.run.resume; !resumed.empty())
    warn_of_other_checkpoints({resumed});
  const auto folder = make_folder(hosting.config, hosting.admission ? hosting.admission->run : "",
                                  hosting.is_aside);
  if (!folder) return report_error(folder.error(), hosting.json);
  const std::string run = hosting.admission ? hosting.admission->run : folder->name();
  if (const Status entered = hosting.job ? enter_job(hosting, run) : Status{}; !entered)
    return report_error(entered.error(), hosting.json);
  set_environment_of_children(hosting);
  const bool has_joined = hosting.admission.has_value();
  const HostResult result = run_agent(hosting, *folder, session);
  if (has_joined) name_saved_folders(result.folder);
  for (const std::string& line : set_aside_copies(result.folder, hosting.config.cluster.main_first))
    notify(line);
  finish(hosting, result, session.monitor);
  for (const std::string& refusal : result.refusals) notify(refusal);
  const ExitCode code =
      hosting.job ? leave_job(hosting, run, result, session.supervisor) : result.exit_code;
  if (code == ExitCode::Ok && !hosting.last_notice.empty()) notify(hosting.last_notice);
  if (hosting.is_scheduled && has_lost_batch_host()) end_orphaned_job(hosting, result);
  return to_int(code);
}

}  // namespace

int host_run(const std::function<Result<Hosting>(const Session&)>& plan, bool json) {
  return supervised_with_terminal([&](int supervisor) {
    monitoring::Monitor monitor;
    const Session session{supervisor, monitor, std::chrono::steady_clock::now()};
    auto hosting = plan(session);
    const int exit_code =
        hosting ? run_planned(std::move(*hosting), session) : report_error(hosting.error(), json);
    monitor.end();
    return exit_code;
  });
}

bool pause_unless_stopped(int supervisor) {
  return !os::await_stop_signal(std::chrono::milliseconds(250)) &&
         (supervisor == 0 || os::parent_process() == supervisor);
}

Result<runtime::NewRun> open_run(const OpenArgs& args) {
  constexpr std::uint16_t kOpenPort = 7077;
  constexpr std::size_t kShortestToken = 32;
  if (auto ok = check_advertised(args.advertise); !ok) return fail(ok.error());
  const auto listen = listen_address(args.open.value, "--open");
  if (!listen) return fail(listen.error());
  runtime::NewRun run{.listen = *listen, .advertise = args.advertise};
  net::Address address{.port = kOpenPort};
  if (const std::string given = variable(kJoinVariable); !given.empty()) {
    const auto key = net::parse_join_token(trim(given));
    if (!key) return fail_at(key.error(), kJoinVariable);
    if (key->token.size() < kShortestToken) {
      return invalid("the token is too short to be a secret",
                     cat("make one of ", kShortestToken, " letters: openssl rand -hex 16"),
                     kJoinVariable);
    }
    address = net::parse_address(key->address).value_or(address);
    run.token = key->token;
  }
  address.host = os::any_host(address.host);
  if (run.listen.empty()) run.listen = net::to_string(address);
  return run;
}

Result<std::string> listen_address(const std::string& given, const char* option) {
  const std::string host = os::any_host();
  const std::string address =
      parse_uint(given) ? cat(os::is_ipv6(host) ? cat("[", host, "]") : host, ":", given) : given;
  if (given.empty() || net::parse_tcp_address(address)) return address;
  return invalid(cat("'", given, "' is not a valid [ADDRESS:]PORT"),
                 "write 7077, or 192.168.1.21:7077 for one network interface", option);
}

Status check_advertised(const std::string& address) {
  const auto is_tcp = [](const std::string& text) {
    const auto parsed = net::parse_tcp_address(text);
    return parsed && parsed->port != 0 && parsed->host != "0.0.0.0" && parsed->host != "::";
  };
  if (address.empty() || is_tcp(address) || is_tcp(address + ":1")) return {};
  return invalid(cat("other machines cannot dial '", address, "'"),
                 "write the address and port that lead to this machine, such as 203.0.113.5:40022",
                 "--advertise");
}

void add_settings(const OpenArgs& args, std::vector<std::string>& settings) {
  if (args.min_machines) settings.push_back(cat("cluster.min_machines=", *args.min_machines));
  if (args.trust) settings.push_back(cat("cluster.trust=", *args.trust));
}

Status check_closed(const OpenArgs& args, const store::RunSpec& config, std::uint32_t machines) {
  if (!args.advertise.empty() && machines == 1) {
    return invalid("no other machine may join this run", "add --open", "--advertise");
  }
  if (config.cluster.min_machines <= machines) return {};
  return invalid(cat("the run would wait for ", config.cluster.min_machines, " machines, but only ",
                     machines, " can reach it"),
                 "add --open", "--min-machines");
}

Status check_worker_program(const store::RunSpec& config) {
  if (const std::string& own = config.model.program; !own.empty()) {
    if (os::can_execute(own)) return {};
    return fail(Code::NotFound, cat("there is no program ", own, " that can be run"),
                "build it, or fix the path", "model.program");
  }
  if (os::can_execute(os::program_folder() + "/paceline-worker")) return {};
  if (!os::can_execute(os::program_folder() + "/paceline-eigen-worker")) {
    return fail(Code::Refused, cat("there is no worker program in ", os::program_folder()),
                "run `make build`, and use build/release/bin/paceline");
  }
  return check_eigen_model(config);
}

Status check_eigen_model(const store::RunSpec& config) {
  if (config.model.is_dense()) return {};
  return fail(Code::Refused, cat(config.model.name, " needs LibTorch, which this build lacks"),
              trainers::kWithoutLibTorch, "model.name");
}

}  // namespace paceline::launch
