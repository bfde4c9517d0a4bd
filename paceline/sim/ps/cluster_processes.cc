#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/ps/push/model_trainer.h"
#include "paceline/sim/ps/cluster.h"

// This file starts and ends the simulated processes, and injects their faults.
namespace paceline::sim {
namespace {

constexpr Duration kSpared = std::chrono::milliseconds(20);
constexpr Duration kStatsEvery = std::chrono::milliseconds(250);

}  // namespace

// ---- the children of the agents ----

Pid Cluster::start_child(Site site, const core::agent::Spawn& spawn) {
  const NodeId node = spawn.node;
  const Pid pid = add_process(node, site);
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
Pid Cluster::add_process(NodeId node, Site site) {
  processes_.emplace_back().progressed = world_.now();
  return start(processes_.back(), node, site);
}

void Cluster::start_scheduled(NodeId worker, Site site) {
  start_worker(add_process(worker, site), false);
}

// The scenario always describes the newest coordinator.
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
  if (!adopt_coordinator(pid, start.term, inner.stats(), kStatsEvery)) return;
  const bool is_first = coordinator_ == nullptr;
  const bool has_new_servers = spawn.generation != scenario_.run.history.generation;
  scenario_.run.servers = options.servers;
  scenario_.run.history = std::move(options.history);
  queues_.resize(std::max<std::size_t>(queues_.size(), start.servers));
  coordinator_ = &inner;
  if (is_first) return;
  expect_policy();
  if (!checker_) return;
  const auto& model = scenario_.run.history.resume;
  fail(checker_->see_coordinator(has_new_servers, {model, model ? disk.checkpoint : nullptr}));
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

void Cluster::on_end(Pid pid) {
  if (processes_[pid].thread.job) --activity_.computing;
  activity_.last = world_.now();
  if (checker_) checker_->see_end(pid);
}

// A backup has stopped, and its process begins again as the server.
void Cluster::promote(Pid backup) {
  const std::uint32_t index = node_of(backup).index;
  const Site site = topology_.site_of(backup);
  const Pid pid = add_process(server_node(index), site);
  Process& server = processes_[pid];
  server.role = std::move(processes_[backup].role);
  server.generation = processes_[backup].generation;
  const std::vector<core::agent::Shard>& shards = hosts_.map(site).shards;
  server.takeovers = index < shards.size() ? shards[index].takeovers : 0;
  hosts_.becomes(backup, pid);
  end_process(backup, 0, "it goes on in its server's place");
  if (checker_) fail(checker_->see_promotion(pid));
}

void Cluster::await_first_workers() {
  std::vector<Duration> times = scenario_.start_at;
  if (scenario_.run.start_workers > 0 || times.empty()) return;
  times.resize(scenario_.run.workers);
  scenario_.run.start_workers =
      static_cast<std::uint32_t>(std::ranges::count(times, std::ranges::min(times)));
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
  if (ended_) return;
  if (fault.kind == Fault::Kind::BreakLink) return network_.break_link(fault.node, fault.peer);
  if (fault.kind == Fault::Kind::Twin) return start_scheduled(fault.node, 0);
  if (fault.kind == Fault::Kind::Stop && fault.node == kCoordinator)
    return hosts_.signal(0, ExitCode::Interrupted, "Ctrl+C");
  const std::vector<Pid> victims = topology_.processes_at(fault.node);
  const auto is_too_early = [this](Pid pid) { return hosts_.is_too_early_to_kill(pid); };
  if (fault.kind == Fault::Kind::Kill &&
      (is_last_copy(fault.node) || std::ranges::any_of(victims, is_too_early)))
    return world_.plan(world_.now() + kSpared, [this, &fault] { carry_out(fault); });
  for (const Pid pid : victims) {
    Process& process = processes_[pid];
    if (fault.kind == Fault::Kind::Hang) {
      if (std::exchange(process.thread.hang, &fault) == nullptr)
        process.thread.hung_since = world_.now();
    } else if (fault.kind != Fault::Kind::Pause || answers(pid)) {
      hit(pid, fault, {ExitCode::Interrupted, "Ctrl+C"});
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

}  // namespace paceline::sim
