#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/ps/push/model_trainer.h"
#include "paceline/sim/cluster.h"

// This file starts and ends the simulated processes, and injects their faults.
namespace paceline::sim {
namespace {

constexpr Duration kDeathNoticed = std::chrono::milliseconds(5);
constexpr Duration kSpared = std::chrono::milliseconds(20);
constexpr Duration kStatsEvery = std::chrono::milliseconds(250);
// An unchecked run may be long and have thousands of workers, whose statistics are large.
constexpr Duration kStatsRarely = std::chrono::seconds(60);

}  // namespace

// ---- the children of the agents ----

std::optional<Pid> Cluster::spawn(Site site, const core::agent::Spawn& spawn) {
  const NodeId node = spawn.node;
  if (node.role == Role::Worker && scenario_.has_timetable()) {
    const std::vector<Duration>& times = scenario_.start_at;
    start_on_time(node, (node.index < times.size() ? times[node.index] : Duration{}) + boot_time());
    return std::nullopt;
  }
  const Pid pid = start(node, site);
  Process& process = processes_[pid];
  process.generation = spawn.generation;
  process.is_main = spawn.is_main;
  if (node == kCoordinator) {
    start_coordinator(pid, spawn);
  } else if (node.role == Role::Worker) {
    start_worker(pid, spawn.local == 0);
  } else if (node == kEvaluator) {
    process.role = std::make_unique<core::ps::Evaluator>(
        core::ps::EvaluatorOptions{.coordinator = to_string(kCoordinator),
                                   .process_id = pid + 1,
                                   .parameter_count = scenario_.parameter_count,
                                   .retry = scenario_.retry});
  } else {
    const std::string address = to_string(server_node(node.index));
    process.role = std::make_unique<core::ps::ReplicatedServer>(
        core::ps::ServerOptions{.index = node.index,
                                .coordinator = to_string(kCoordinator),
                                .address = address,
                                .process_id = pid + 1,
                                .codes = scenario_.run.codes,
                                .retry = scenario_.retry,
                                .give_up = scenario_.give_up,
                                .generation = spawn.generation},
        pool_, node.role == Role::Backup ? address : "");
  }
  if (const Duration boots = pid == 0 ? Duration{} : boot_time(); boots > Duration{}) {
    pause(pid, boots);
    process.progressed = process.paused_until;
  }
  return pid;
}

// The caller gives the process its role.
Pid Cluster::start(NodeId node, Site site) {
  const auto pid = static_cast<Pid>(processes_.size());
  Process& process = processes_.emplace_back();
  process.node = node;
  process.progressed = world_.now();
  ++activity_.alive;
  network_.process_started(pid, node, site);
  deliver(pid, core::Started{});
  return pid;
}

// A host that was cut off may start a coordinator that the run has replaced already. The scenario
// always describes the newest one.
void Cluster::start_coordinator(Pid pid, const core::agent::Spawn& spawn) {
  const core::agent::CoordinatorStart& start = spawn.coordinator;
  const Disk& disk = hosts_.disk(topology_.site_of(pid));
  core::ps::CoordinatorOptions options = scenario_.run;
  options.servers = start.servers;
  options.machines = start.machines;
  options.history = disk.history(spawn, start.rolls_back || coordinator_ == nullptr);
  if (start.has_trained) options.quorum = {};
  auto role =
      std::make_unique<core::Leased<core::ps::Coordinator>>(start.lease, options, make_policy());
  core::ps::Coordinator& inner = role->inner();
  processes_[pid].role = std::move(role);
  hosts_.watch(pid, inner.stats(), options_.check ? kStatsEvery : kStatsRarely);
  const bool is_first = coordinator_ == nullptr;
  if (!is_first && start.term < scenario_.run.history.term) return;
  const bool has_new_servers = spawn.generation != scenario_.run.history.generation;
  scenario_.run.servers = options.servers;
  scenario_.run.history = std::move(options.history);
  queues_.resize(std::max<std::size_t>(queues_.size(), start.servers));
  coordinator_pid_ = pid;
  coordinator_ = &inner;
  if (is_first) return;
  if (scenario_.has_timetable() && scenario_.reports_deaths) report_earlier_deaths();
  expect_policy();
  if (!audit_) return;
  const auto& model = scenario_.run.history.resume;
  fail(audit_->see_coordinator(has_new_servers, {model, model ? disk.checkpoint : nullptr}));
}

void Cluster::start_worker(Pid pid, bool caches_model) {
  Process& process = processes_[pid];
  ComputeThread& thread = process.thread;
  if (scenario_.script) {
    auto script = std::make_unique<Script>(scenario_, process.node.index, source_);
    thread.script = script.get();
    thread.trainer = std::move(script);
  } else {
    thread.trainer = std::make_unique<core::ps::ModelTrainer>(source_, scenario_.dataset_size);
  }
  const core::ps::TrainerInfo& info = thread.trainer->info();
  if (caches_model)
    process.cached =
        std::make_unique<core::ps::CachedModel>(info.tensors, info.dataset_size, info.inputs);
  process.role = std::make_unique<core::ps::Worker>(
      core::ps::WorkerOptions{.id = {process.node.index},
                              .coordinator = to_string(kCoordinator),
                              .process_id = pid + 1,
                              .trainer = info,
                              .caches_model = caches_model,
                              .codes = scenario_.run.codes,
                              .step_floor = scenario_.step_floor,
                              .retry = scenario_.retry,
                              .give_up = scenario_.give_up},
      pool_);
}

// This follows Connection._end_script in the Python package. The worker and the agent learn of the
// script's end by different paths, so either may be first. The main script's worker stays until the
// run ends.
void Cluster::end_script(Pid pid) {
  processes_[pid].thread.script->end();
  log(pid, "its script has ended");
  const Time soon = world_.now() + Duration{rng_.between(0, kDeathNoticed.count())};
  if (processes_[pid].is_main) {
    return world_.plan(soon, [this, pid] { hosts_.say(pid, core::agent::ScriptEnded{}); });
  }
  const core::StopRequested stop{ExitCode::Ok, "the script has ended"};
  world_.plan(soon, [this, pid, stop] { deliver(pid, stop); });
}

void Cluster::end_process(Pid pid, int exit_code, const std::string& why, bool returns) {
  Process& process = processes_[pid];
  process.is_alive = false;
  --activity_.alive;
  if (process.is_paused) --activity_.paused;
  if (process.thread.job) --activity_.computing;
  activity_.last = world_.now();
  process.is_paused = false;
  process.inbox.clear();
  if (audit_) audit_->see_end(pid);
  result_.ends.push_back({process.node, pid + 1, exit_code, why, world_.now()});
  log(pid, cat("ends with ", exit_code, ": ", why));
  hosts_.ended(pid, exit_code, why);
  if (process.node.role == Role::Worker && scenario_.has_timetable() && scenario_.reports_deaths)
    report_death(process.node, exit_code, why, returns);
  network_.process_ended(pid);
}

// A backup has stopped, and its process begins again as the server.
void Cluster::promote(Pid backup) {
  const std::uint32_t index = node_of(backup).index;
  const Site site = topology_.site_of(backup);
  const Pid pid = start(server_node(index), site);
  Process& server = processes_[pid];
  server.role = std::move(processes_[backup].role);
  server.generation = processes_[backup].generation;
  const std::vector<core::agent::Shard>& shards = hosts_.map(site).shards;
  server.takeovers = index < shards.size() ? shards[index].takeovers : 0;
  hosts_.becomes(backup, pid);
  end_process(backup, 0, "it goes on in its server's place");
  if (audit_) fail(audit_->see_promotion(pid));
}

// ---- workers on a timetable (Scenario::has_timetable) ----

void Cluster::await_first_workers() {
  std::vector<Duration> times = scenario_.start_at;
  if (scenario_.run.start_workers > 0 || times.empty()) return;
  times.resize(scenario_.run.workers);
  scenario_.run.start_workers =
      static_cast<std::uint32_t>(std::ranges::count(times, std::ranges::min(times)));
}

void Cluster::start_on_time(NodeId worker, Duration after) {
  ++slot_of(worker.index).returning;
  world_.plan(world_.now() + after, [this, worker] {
    --slot_of(worker.index).returning;
    if (!coordinator_ended_) start_worker(start(worker, 0), false);
  });
}

void Cluster::report_death(NodeId worker, int exit_code, const std::string& why, bool returns) {
  const core::ProcessDied died{worker, std::max(exit_code, 0), std::max(-exit_code, 0), why,
                               returns};
  world_.plan(world_.now() + kDeathNoticed, [this, died] { deliver(coordinator_pid_, died); });
}

// A new coordinator would otherwise wait for workers that never return.
void Cluster::report_earlier_deaths() {
  for (std::uint32_t w = 0; w < slots_.size(); ++w) {
    if (slots_[w].returning == 0 && topology_.processes_at(worker_node({w})).empty())
      report_death(worker_node({w}), 0, "it has ended before", false);
  }
}

// A worker that has missed the end of the run would wait for ever.
void Cluster::end_timetable() {
  world_.plan(world_.now() + std::chrono::seconds(2), [this] {
    for (Pid pid = 0; pid < processes_.size(); ++pid) {
      if (is_alive(pid) && node_of(pid).role == Role::Worker) kill(pid, "the run has ended");
    }
  });
}

// ---- faults ----

void Cluster::plan_faults() {
  for (const Fault& fault : scenario_.faults) {
    if (!fault.step) {
      world_.plan(fault.at, [this, &fault] { carry_out(fault); });
    } else if (fault.node.role == Role::Worker) {
      slot_of(fault.node.index).faults.push_back(&fault);
    }
  }
}

void Cluster::carry_out(const Fault& fault) {
  if (coordinator_ended_) return;
  if (fault.kind == Fault::Kind::BreakLink) return network_.break_link(fault.node, fault.peer);
  if (fault.kind == Fault::Kind::Twin) return start_worker(start(fault.node, 0), false);
  if (fault.kind == Fault::Kind::Stop && fault.node == kCoordinator)
    return hosts_.signal(0, ExitCode::Interrupted, "Ctrl+C");
  const std::vector<Pid> hit = topology_.processes_at(fault.node);
  const auto is_too_early = [this](Pid pid) { return hosts_.is_too_early_to_kill(pid); };
  if (fault.kind == Fault::Kind::Kill &&
      (is_last_copy(fault.node) || std::ranges::any_of(hit, is_too_early)))
    return world_.plan(world_.now() + kSpared, [this, &fault] { carry_out(fault); });
  for (const Pid pid : hit) {
    Process& process = processes_[pid];
    if (fault.kind == Fault::Kind::Kill) {
      kill(pid, fault);
    } else if (fault.kind == Fault::Kind::Hang) {
      if (std::exchange(process.thread.hang, &fault) == nullptr)
        process.thread.hung_since = world_.now();
    } else if (fault.kind == Fault::Kind::Stop) {
      deliver(pid, core::StopRequested{ExitCode::Interrupted, "Ctrl+C"});
      bring_back(fault);
    } else if (!process.is_paused) {
      pause(pid, fault.length);
    }
  }
}

bool Cluster::is_last_copy(NodeId node) const {
  if (scenario_.backups == 0 || !scenario_.hosts.empty()) return false;
  const bool has_server = !topology_.processes_at(server_node(node.index)).empty();
  if (node.role != Role::Server) return node.role == Role::Backup && !has_server;
  const std::vector<core::agent::Shard>& shards = hosts_.map(0).shards;
  const std::vector<Pid> backups = topology_.processes_at(backup_node(node.index));
  return !has_server || node.index >= shards.size() || shards[node.index].synced == 0 ||
         backups.empty() || !answers(backups.back());
}

void Cluster::kill(Pid pid, const Fault& fault) {
  end_process(pid, -9, "killed by signal 9 (SIGKILL)", fault.restart_after.has_value());
  bring_back(fault);
}

void Cluster::bring_back(const Fault& fault) {
  if (fault.restart_after && fault.node.role == Role::Worker && scenario_.has_timetable())
    start_on_time(fault.node, kDeathNoticed + *fault.restart_after);
}

void Cluster::pause(Pid pid, Duration length) {
  Process& process = processes_[pid];
  if (!std::exchange(process.is_paused, true)) ++activity_.paused;
  process.paused_until = std::max(process.paused_until, world_.now() + length);
  log(pid, "is paused");
  world_.plan(process.paused_until, [this, pid] { resume(pid); });
}

void Cluster::resume(Pid pid) {
  Process& process = processes_[pid];
  if (!process.is_paused || world_.now() < process.paused_until) return;
  process.is_paused = false;
  --activity_.paused;
  log(pid, "goes on");
  for (core::Input& input : std::exchange(process.inbox, {})) {
    if (std::holds_alternative<core::Received>(input)) {
      receive(pid, input);
    } else {
      take_in(pid, input);
    }
  }
}

}  // namespace paceline::sim
