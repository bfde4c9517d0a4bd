#include <algorithm>
#include <utility>

#include "paceline/parameter_server/push/model_trainer.h"
#include "paceline/sim/parameter_server/cluster.h"

// This file starts and ends the simulated processes.
namespace paceline::sim {
namespace {

constexpr Duration kStatsEvery = std::chrono::milliseconds(250);

}  // namespace

// ---- the children of the agents ----

Pid Cluster::start_child(Site site, const cluster::Spawn& spawn) {
  const NodeId node = spawn.node;
  const Pid pid = start(new_process(), node, site);
  Process& process = process_of(pid);
  if (node == kCoordinator) {
    start_coordinator(pid, spawn);
  } else if (node == kEvaluator) {
    process.role = std::make_unique<parameter_server::Evaluator>(
        parameter_server::EvaluatorOptions{.coordinator = to_string(kCoordinator),
                                           .process_id = pid + 1,
                                           .parameter_count = scenario_.parameter_count,
                                           .retry = scenario_.retry});
  } else {
    process.role = std::make_unique<parameter_server::Server>(
        parameter_server::ServerOptions{.index = node.index,
                                        .coordinator = to_string(kCoordinator),
                                        .address = to_string(node),
                                        .process_id = pid + 1,
                                        .codes = scenario_.run.codes,
                                        .retry = scenario_.retry,
                                        .give_up = scenario_.give_up,
                                        .generation = spawn.generation},
        pool_);
  }
  boot(pid);
  return pid;
}

void Cluster::boot(Pid pid) {
  if (const Duration takes = pid == 0 ? Duration{} : boot_time(); takes > Duration{})
    pause(pid, takes);
}

void Cluster::start_scheduled(NodeId worker, Site site) {
  start_worker(start(new_process(), worker, site), /*caches_model=*/false);
}

// The scenario always describes the newest coordinator.
void Cluster::start_coordinator(Pid pid, const cluster::Spawn& spawn) {
  const cluster::CoordinatorStart& start = spawn.coordinator;
  const Disk& disk = hosts_.disk(topology_.site_of(pid));
  parameter_server::CoordinatorOptions options = scenario_.run;
  options.servers = start.servers;
  options.machines = start.machines;
  options.history = disk.history(spawn, start.rolls_back || coordinator_ == nullptr);
  if (start.has_trained) options.quorum = {.timeout = options.quorum.timeout};
  auto role = std::make_unique<core::Leased<parameter_server::Coordinator>>(start.lease, options,
                                                                            make_policy());
  parameter_server::Coordinator& inner = role->inner();
  process_of(pid).role = std::move(role);
  if (!adopt_coordinator(pid, start.term, inner.stats(), kStatsEvery)) return;
  scenario_.run.servers = options.servers;
  scenario_.run.history = std::move(options.history);
  queues_.resize(std::max<std::size_t>(queues_.size(), start.servers));
  coordinator_ = &inner;
}

std::unique_ptr<parameter_server::Trainer> Cluster::make_trainer(Pid pid) {
  protocol::DataPartitions partitions{.sizes = scenario_.partition_sizes};
  if (!partitions.sizes.empty())
    partitions.held = scenario_.hosts[topology_.site_of(pid)].partitions;
  return std::make_unique<parameter_server::ModelTrainer>(source_, scenario_.dataset_size, "",
                                                          std::move(partitions));
}

void Cluster::start_worker(Pid pid, bool caches_model) {
  Process& process = process_of(pid);
  process.thread.trainer = make_trainer(pid);
  process.role = std::make_unique<parameter_server::Worker>(
      parameter_server::WorkerOptions{.id = {process.node.index},
                                      .coordinator = to_string(kCoordinator),
                                      .process_id = pid + 1,
                                      .trainer = process.thread.trainer->info(),
                                      .caches_model = caches_model,
                                      .codes = scenario_.run.codes,
                                      .step_floor = scenario_.step_floor,
                                      .retry = scenario_.retry,
                                      .give_up = scenario_.give_up},
      pool_);
}

void Cluster::on_end(Pid pid, const ProcessEnd&) {
  if (process_of(pid).thread.job) --activity_.computing;
  activity_.last = world_.now();
}

void Cluster::await_first_workers() {
  std::vector<Duration> times = scenario_.start_at;
  if (scenario_.run.start_workers > 0 || times.empty()) return;
  times.resize(scenario_.run.workers);
  scenario_.run.start_workers =
      static_cast<std::uint32_t>(std::ranges::count(times, std::ranges::min(times)));
}

}  // namespace paceline::sim
