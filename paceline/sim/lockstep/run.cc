#include "paceline/sim/lockstep/run.h"

#include <utility>

#include "paceline/base/text.h"

namespace paceline::sim::lockstep {
namespace {

constexpr Duration kWrite = std::chrono::milliseconds(30);  // of a checkpoint
constexpr Duration kReportEvery = std::chrono::milliseconds(500);

cluster::Options options_of_agents(const Workload& workload) {
  cluster::Options options = workload.cluster.agent;
  options.is_script = true;
  options.is_resumed = workload.run.history.resume != nullptr;
  options.engine = core::Engine::Lockstep;
  options.checkpoint_every = workload.run.checkpoints.every;
  options.min_machines = workload.run.quorum.machines;
  return options;
}

// The network charges each byte of a small model `scale` times, so the coordinator measures slow
// links. The planner gets the real size and the real links, with which its constants have their
// real weight.
paceline::lockstep::Chooser at_real_size(paceline::lockstep::Chooser choose, double scale) {
  using paceline::lockstep::Candidate;
  return [choose = std::move(choose), scale](paceline::lockstep::PlannerInput input,
                                             std::span<const Candidate> given,
                                             const paceline::lockstep::Plan& current) {
    input.float32_bytes *= scale;
    input.lossless_bytes *= scale;
    for (core::Machine& machine : input.machines) {
      machine.bytes_per_second =
          static_cast<std::uint64_t>(scale * static_cast<double>(machine.bytes_per_second));
    }
    std::vector<Candidate> workers(given.begin(), given.end());
    for (Candidate& worker : workers) worker.link.seconds_per_byte /= worker.is_remote ? scale : 1;
    return choose(input, workers, current);
  };
}

}  // namespace

Run::Run(Workload& workload, const SimOptions& options, Learner& learner, bool is_checked,
         SimResult& result)
    : Driver(workload.cluster, options_of_agents(workload), options, is_checked, result),
      learner_(learner),
      workload_(workload) {
  scenario_.run.workers = workload.run.workers;
  const Rng rng(scenario_.seed);
  for (const Speed& speed : scenario_.speeds) {
    clocks_.emplace_back(speed, rng.stream("speed", clocks_.size()), rng.stream("together"));
  }
  hosts_.disk(0).checkpoint = workload.run.history.resume;
}

void Run::run() {
  hosts_.begin();
  run_to_end();
}

std::optional<Hosts::End> Run::run_to_end() {
  plan_departures({.exit_code = ExitCode::Terminated, .why = "SIGTERM", .drains = true});
  const bool is_cut = !run_events() || learner_.is_done() || !result_.endless.empty();
  if (coordinator_ != nullptr) sum_up(coordinator_->stats());
  if (is_cut) return std::nullopt;
  if (hosts_.is_running()) fail(kNoEnd);
  if (!result_.failure.empty()) return std::nullopt;
  Hosts::End end = hosts_.end().value_or(Hosts::End{{ExitCode::Failed, "all hosts are lost"}});
  result_.exit_code = to_int(end.how.exit_code);
  result_.why = end.how.why;
  return end;
}

// ---- processes ----

Pid Run::start_child(Site site, const cluster::Spawn& spawn) {
  const Pid pid = start(processes_.emplace_back(), spawn.node, site);
  if (spawn.node == kCoordinator) {
    start_coordinator(pid, spawn);
  } else {
    processes_[pid].aggregator = std::make_unique<paceline::lockstep::Aggregator>(pool_);
  }
  return pid;
}

void Run::start_scheduled(NodeId worker, Site site) {
  if (worker.index != site) fail("the hosts have joined in another order than their workers");
  const Pid pid = start(processes_.emplace_back(), worker, site);
  const protocol::Enroll enroll{.process_id = pid + 1,
                                .tensors = learner_.tensors(),
                                .global_batch = workload_.global_batch,
                                .capacity = workload_.global_batch,
                                .last_step = workload_.steps};
  processes_[pid].script = std::make_unique<Script>(
      Script::Options{.id = {worker.index},
                      .enroll = enroll,
                      .batch_cost = workload_.batch_cost,
                      .fail = [this](const std::string& what) { fail(what); }},
      clock_of(worker), learner_, pool_);
}

void Run::start_coordinator(Pid pid, const cluster::Spawn& spawn) {
  paceline::lockstep::Options options = workload_.run;
  options.machines = spawn.coordinator.machines;
  options.history = hosts_.disk(topology_.site_of(pid)).history(spawn, true);
  // Merges cost a simulated script no time, whatever their size.
  if (!options.merges) options.choose = at_real_size(options.choose, scenario_.payload_scale);
  if (spawn.coordinator.has_trained) options.quorum = {};
  auto& role = processes_[pid].coordinator =
      std::make_unique<core::Leased<paceline::lockstep::Coordinator>>(spawn.coordinator.lease,
                                                                      std::move(options), pool_);
  if (adopt_coordinator(pid, spawn.coordinator.term, role->inner().stats(), kReportEvery))
    coordinator_ = &role->inner();
}

// A long run on a timetable starts thousands of scripts, and each one has a model.
void Run::on_end(Pid pid, const ProcessEnd&) {
  if (has_timetable()) world_.plan(world_.now(), [this, pid] { processes_[pid].script.reset(); });
}

// ---- inputs and outputs ----

void Run::perform(Pid pid, const core::Input& input) {
  ++result_.events;
  hosts_.took(pid, input);
  Process& process = processes_[pid];
  if (process.script) return perform_script(pid, input);
  if (process.aggregator) return carry_out(pid, process.aggregator->step(world_.now(), input));
  core::Outputs outputs = process.coordinator->step(world_.now(), input);
  const core::RunStats& stats = process.coordinator->inner().stats();
  hosts_.stepped(pid, stats);
  if (options_.tap) options_.tap(world_.now(), input, outputs, stats);
  carry_out(pid, std::move(outputs));
}

void Run::perform_script(Pid pid, const core::Input& input) {
  Process& process = processes_[pid];
  carry_out(pid, process.script->worker().step(world_.now(), input));
  if (!process.is_alive) return;
  const std::optional<Time> wakes = process.script->advance(world_.now());
  const core::TimerFired poke{core::TimerId::Wake};
  paceline::lockstep::Worker& worker = process.script->worker();
  if (worker.link().has_outputs()) carry_out(pid, worker.step(world_.now(), poke));
  if (!wakes || std::exchange(process.wakes, wakes) == wakes) return;
  when_awake(pid, *wakes, [this, pid, poke] { perform(pid, poke); });
}

void Run::on_output(Pid pid, core::Output& output) {
  if (const auto* save = std::get_if<core::Save>(&output)) write(pid, *save);
  if (const auto* stop = std::get_if<core::Stop>(&output)) {
    if (stop->exit_code == ExitCode::Bug || stop->why.find("does not fit") != std::string::npos)
      fail(cat(to_string(node_of(pid)), " ends: ", stop->why));
    exit(pid, *stop);
  }
}

void Run::exit(Pid pid, const core::Stop& stop) {
  hosts_.say(pid, stop);
  end_process(pid, to_int(stop.exit_code), stop.why);
}

void Run::write(Pid pid, const core::Save& save, const std::function<void()>& on_disk) {
  const auto checkpoint = std::make_shared<const core::Checkpoint>(save.checkpoint);
  const Site site = topology_.site_of(pid);
  if (processes_[pid].script) {
    hosts_.disk(site).cached = checkpoint;
    return hosts_.say(pid, cluster::CacheSaved{checkpoint->saved_progress()});
  }
  when_awake(pid, world_.now() + kWrite, [=, this, when = save.when] {
    Disk& disk = hosts_.disk(site);
    disk = {.checkpoint = checkpoint, .stats = disk.stats};
    if (on_disk) on_disk();
    if (when == core::Save::When::Running) return perform(pid, core::Saved{});
    hosts_.say(pid, cluster::ModelSaved{when == core::Save::When::Complete});
    perform(pid, core::Saved{.sha256 = sha256_of(*checkpoint)});
  });
}

}  // namespace paceline::sim::lockstep
