#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/push/model_trainer.h"
#include "paceline/sim/cluster.h"

// This file starts and ends the simulated processes, and injects the faults.
namespace paceline::sim {
namespace {

constexpr Duration kNotice =
    std::chrono::milliseconds(5);  // The launcher notices a death after this time.
constexpr Duration kSpared = std::chrono::milliseconds(10);
const core::StopRequested kScriptEnded{ExitCode::Ok, "the script has ended"};

}  // namespace

void Cluster::plan_starts() {
  const auto soon = [&] { return Duration{rng_.between(0, scenario_.start_within.count())}; };
  const auto start_at = [&](std::uint32_t worker) {
    return worker < scenario_.start_at.size() ? scenario_.start_at[worker] : Duration{};
  };
  std::uint32_t& awaited = scenario_.run.start_workers;
  if (awaited == 0 && !scenario_.start_at.empty()) {
    Duration first = start_at(0);
    for (std::uint32_t w = 0; w < scenario_.run.workers; ++w) first = std::min(first, start_at(w));
    for (std::uint32_t w = 0; w < scenario_.run.workers; ++w) awaited += start_at(w) == first;
  }
  start(kCoordinator);
  for (std::uint32_t s = 0; s < scenario_.run.servers; ++s) {
    world_.plan(soon(), [this, s] {
      if (!scenario_.rolls_back || scenario_.run.history.term == 0) start(server_node(s));
    });
    if (scenario_.replicas > 0) {
      world_.plan(scenario_.start_within, [this, s] {
        if (!coordinator_ended_) start(replica_node(s));
      });
    }
  }
  for (std::uint32_t w = 0; w < scenario_.run.workers; ++w) {
    world_.plan(start_at(w) + soon(), [this, w] {
      if (!coordinator_ended_) start(worker_node({w}));
    });
  }
  if (scenario_.run.evaluation.enabled) world_.plan(soon(), [this] { start(kEvaluator); });
}

void Cluster::start(NodeId node) {
  if (node == kCoordinator && coordinator_ != nullptr) begin_anew_if_needed();
  const Pid pid = static_cast<Pid>(processes_.size());
  Process& process = processes_.emplace_back();
  process.node = node;
  const std::uint64_t process_id = pid + 1;
  process.progressed = world_.now();
  ++activity_.alive;
  network_.process_started(pid);
  launcher_.at_address[to_string(node)].push_back(pid);
  const std::string coordinator = to_string(kCoordinator);
  switch (node.role) {
    case Role::Coordinator:
      scenario_.run.tuning.policy_for = [this](std::uint64_t local_steps) {
        scenario_.run.local_steps = local_steps;
        expect_policy();
        return make_policy();
      };
      if (coordinator_ != nullptr) {  // The new coordinator takes over.
        scenario_.run.history.before = coordinator_->stats();
        ++scenario_.run.history.term;
        if (scenario_.launcher) tell_who_is_gone(pid);
        expect_policy();
        if (audit_) audit_->updates().taken_over();
      }
      coordinator_pid_ = pid;
      process.role = std::make_unique<core::Coordinator>(scenario_.run, make_policy());
      coordinator_ = std::get<std::unique_ptr<core::Coordinator>>(process.role).get();
      break;
    case Role::Server:
    case Role::Replica:
      process.role = std::make_unique<core::ReplicatedServer>(
          core::ServerOptions{.index = node.index,
                              .coordinator = coordinator,
                              .address = to_string(server_node(node.index)),
                              .process_id = process_id,
                              .codes = scenario_.run.codes,
                              .retry = scenario_.retry,
                              .give_up = scenario_.give_up},
          pool_, node.role == Role::Replica ? to_string(server_node(node.index)) : "");
      break;
    case Role::Worker:
      start_worker(pid);
      break;
    case Role::Evaluator:
      process.role = std::make_unique<core::Evaluator>(
          core::EvaluatorOptions{.coordinator = coordinator,
                                 .process_id = process_id,
                                 .parameter_count = scenario_.parameter_count,
                                 .retry = scenario_.retry,
                                 .give_up = scenario_.give_up});
      break;
  }
  deliver(pid, core::Started{});
  if (node != kCoordinator || !launcher_.is_stopping) return;
  deliver(pid, kScriptEnded);
  // A new coordinator needs a worker to learn what the model is, and none is restarted now.
  const auto hits_main = [](const Fault& fault) {
    return (fault.kind == Fault::Kind::Kill || fault.kind == Fault::Kind::Hang) &&
           fault.node == worker_node({0});
  };
  if (std::ranges::any_of(scenario_.faults, hits_main)) scenario_.may_fail = true;
}

void Cluster::start_worker(Pid pid) {
  Process& process = processes_[pid];
  ComputeThread& thread = process.thread;
  if (scenario_.script) {
    auto script = std::make_unique<Script>(scenario_, process.node.index, source_);
    thread.script = script.get();
    thread.trainer = std::move(script);
  } else {
    thread.trainer = std::make_unique<core::ModelTrainer>(source_, scenario_.dataset_size);
  }
  process.role = std::make_unique<core::Worker>(
      core::WorkerOptions{.id = {process.node.index},
                          .coordinator = to_string(kCoordinator),
                          .process_id = pid + 1,
                          .trainer = thread.trainer->info(),
                          .codes = scenario_.run.codes,
                          .step_floor = scenario_.step_floor,
                          .whole_batch = scenario_.run.split_batches ? scenario_.run.batch_size : 0,
                          .retry = scenario_.retry,
                          .give_up = scenario_.give_up},
      pool_);
}

// This follows Connection._end_script in the Python package. The worker and the launcher learn of
// the script's end by different paths, so either may be first. The main script's worker stays until
// the run ends.
void Cluster::end_script(Pid pid) {
  processes_[pid].thread.script->end();
  log(pid, "its script has ended");
  const auto soon = [&] { return world_.now() + Duration{rng_.between(0, kNotice.count())}; };
  const NodeId main = worker_node({0});
  const bool is_main = node_of(pid) == main;
  core::StopRequested stop = kScriptEnded;
  stop.drains = scenario_.run.local_steps != 1;
  stop.stays = is_main;
  if (stop.drains || !is_main) world_.plan(soon(), [this, pid, stop] { deliver(pid, stop); });
  const bool is_main_lost = processes_at(main).empty() && !launcher_.returning.contains(main);
  if (!is_main && !is_main_lost) return;
  world_.plan(soon(), [this] {
    if (!std::exchange(launcher_.is_stopping, true)) deliver(coordinator_pid_, kScriptEnded);
  });
}

// A new coordinator would otherwise wait for workers that never return.
void Cluster::tell_who_is_gone(Pid coordinator) {
  for (std::uint32_t w = 0; w < scenario_.run.workers; ++w) {
    const NodeId worker = worker_node({w});
    const auto is_it = [&](const Process& each) { return each.node == worker; };
    if (!processes_at(worker).empty() || std::ranges::none_of(processes_, is_it)) continue;
    if (launcher_.returning.contains(worker)) continue;
    world_.plan(world_.now() + kNotice, [this, coordinator, worker] {
      if (!processes_at(worker).empty()) return;
      deliver(coordinator, core::ProcessDied{.node = worker, .cause = "it has ended before"});
    });
  }
}

std::optional<Pid> Cluster::at(const std::string& address) const {
  const auto found = launcher_.at_address.find(address);
  if (found == launcher_.at_address.end() || found->second.empty()) return std::nullopt;
  return found->second.back();
}

std::vector<Pid> Cluster::processes_at(NodeId node) const {
  const auto found = launcher_.at_address.find(to_string(node));
  return found == launcher_.at_address.end() ? std::vector<Pid>{} : found->second;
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
  std::erase(launcher_.at_address[to_string(process.node)], pid);
  if (audit_) audit_->see_end(pid);
  result_.ends.push_back({process.node, pid + 1, exit_code, why, world_.now()});
  log(pid, cat("ends with ", exit_code, ": ", why));
  if (pid == coordinator_pid_ && returns) {
    return network_.process_ended(pid);
  } else if (pid == coordinator_pid_) {
    coordinator_ended_ = world_.now();
    result_.exit_code = exit_code;
    result_.why = why;
    for (Pid each = 0; each < processes_.size(); ++each) {
      if (processes_[each].is_alive && processes_[each].node.role == Role::Replica) {
        deliver(each, core::StopRequested{ExitCode::Terminated, "the launcher has ended"});
      }
    }
  } else if (process.node.role == Role::Replica) {
    launcher_.replicated.erase(process.node.index);
  } else if (rolls_back(process.node)) {
    // The launcher ends the coordinator too, so it does not report the lost server.
  } else if (const bool is_replaced = exit_code < 0 && replace(process.node);
             is_replaced || scenario_.launcher) {
    core::ProcessDied died{.node = process.node,
                           .exit_code = exit_code,
                           .cause = why,
                           .returns = returns || is_replaced};
    if (exit_code < 0) died.signal = -std::exchange(died.exit_code, 0);
    world_.plan(world_.now() + kNotice, [this, died] { deliver(coordinator_pid_, died); });
  }
  network_.process_ended(pid);
}

// Promotes the replica, as the launcher does. Returns false if no replica is up to date.
bool Cluster::replace(NodeId server) {
  if (server.role != Role::Server || launcher_.replicated.erase(server.index) == 0) return false;
  const std::vector<Pid> replicas = processes_at(replica_node(server.index));
  if (replicas.empty()) return false;
  world_.plan(world_.now() + kNotice,
              [this, pid = replicas.back()] { deliver(pid, core::TakeOver{}); });
  return true;
}

// Returns true if the launcher ends the coordinator too, and starts another one.
bool Cluster::rolls_back(NodeId lost) {
  if (lost.role != Role::Server || !scenario_.rolls_back || coordinator_ended_) return false;
  if (is_alive(coordinator_pid_) && coordinator().stats().model.saved) return false;
  world_.plan(world_.now() + kNotice, [this, pid = coordinator_pid_] {
    if (!is_alive(pid)) return;  // A new coordinator starts anyway, or the run has ended.
    end_process(pid, -9, "a server is lost", true);
    restart({.node = kCoordinator, .restart_after = kNotice});
  });
  return true;
}

// This runs before another coordinator starts. New servers have nothing until training goes on.
void Cluster::begin_anew_if_needed() {
  if (!scenario_.rolls_back) return;
  launcher_.begins_anew = launcher_.begins_anew && !coordinator().stats().training;
  for (std::uint32_t s = 0; s < scenario_.run.servers; ++s) {
    launcher_.begins_anew = launcher_.begins_anew || processes_at(server_node(s)).empty();
  }
  scenario_.run.history.resume = launcher_.begins_anew ? launcher_.on_disk : nullptr;
  if (!launcher_.begins_anew) return;
  for (std::uint32_t s = 0; s < scenario_.run.servers; ++s) {
    for (const Pid pid : processes_at(server_node(s))) end_process(pid, 0, "all begin anew");
    start(server_node(s));
  }
  if (audit_) audit_->updates().rolled_back(launcher_.on_disk ? launcher_.on_disk->version : 0);
}

// The launcher kills a frozen server whose replica can take over.
void Cluster::end_frozen_servers() {
  const std::vector<Duration> silence = coordinator().stats().server_silence;
  for (std::uint32_t s = 0; s < silence.size(); ++s) {
    if (silence[s] <= scenario_.run.timeouts.silence || !launcher_.replicated.contains(s)) continue;
    world_.plan(world_.now() + kNotice, [this, s] {
      const std::vector<Pid> found = processes_at(server_node(s));
      if (found.empty() || !processes_[found.back()].is_paused) return;
      end_process(found.back(), -9, "it said nothing");
    });
  }
}

// A replica has stopped, and its process begins again as the server.
void Cluster::promote(Pid replica) {
  constexpr Duration kAnother = std::chrono::milliseconds(100);
  auto role = std::move(processes_[replica].role);
  const NodeId node = processes_[replica].node;
  end_process(replica, 0, "it goes on in its server's place");
  if (audit_) audit_->updates().replaced(node.index);
  start(server_node(node.index));
  processes_.back().role = std::move(role);
  world_.plan(world_.now() + kAnother, [this, node] {
    if (!coordinator_ended_) start(node);
  });
}

// ---- faults ----

void Cluster::plan_faults() {
  for (const Fault& fault : scenario_.faults) {
    if (!fault.step) {
      world_.plan(fault.at, [this, &fault] { carry_out(fault); });
    } else if (fault.node.role == Role::Worker && fault.node.index < slots_.size()) {
      slots_[fault.node.index].faults.push_back(&fault);
    }
  }
}

void Cluster::carry_out(const Fault& fault) {
  if (coordinator_ended_) return;
  if (fault.kind == Fault::Kind::BreakLink) return network_.break_link(fault.node, fault.peer);
  if (fault.kind == Fault::Kind::Twin) return start(fault.node);
  const std::uint32_t shard = fault.node.index;
  const std::vector<Pid> replicas = processes_at(replica_node(shard));
  const bool is_replicated =
      launcher_.replicated.contains(shard) && !replicas.empty() && answers(replicas.back());
  const bool is_last_copy =
      (fault.kind == Fault::Kind::Kill && fault.node.role == Role::Server &&
       scenario_.replicas > 0 && !is_replicated) ||
      (fault.node.role == Role::Replica && processes_at(server_node(shard)).empty());
  if (is_last_copy) {
    return world_.plan(world_.now() + kSpared, [this, &fault] { carry_out(fault); });
  }
  for (const Pid pid : processes_at(fault.node)) {
    Process& process = processes_[pid];
    if (fault.kind == Fault::Kind::Kill) {
      kill(pid, fault);
    } else if (fault.kind == Fault::Kind::Hang) {
      if (std::exchange(process.thread.hang, &fault) == nullptr)
        process.thread.hung_since = world_.now();
    } else if (fault.kind == Fault::Kind::Stop) {
      deliver(pid, core::StopRequested{ExitCode::Interrupted, "Ctrl+C"});
      restart(fault);
    } else if (!process.is_paused) {
      process.is_paused = true;
      ++activity_.paused;
      log(pid, "is paused");
      world_.plan(world_.now() + fault.length, [this, pid] { resume(pid); });
    }
  }
}

void Cluster::kill(Pid pid, const Fault& fault) {
  end_process(pid, -9, "killed by signal 9 (SIGKILL)",
              fault.restart_after && (!launcher_.is_stopping || fault.node == kCoordinator));
  restart(fault);
}

void Cluster::restart(const Fault& fault) {
  const bool is_replaced =
      fault.node.role == Role::Server && (scenario_.replicas > 0 || scenario_.rolls_back);
  if (!fault.restart_after || is_replaced) return;
  ++launcher_.returning[fault.node];
  world_.plan(world_.now() + kNotice + *fault.restart_after, [this, node = fault.node] {
    if (--launcher_.returning[node] == 0) launcher_.returning.erase(node);
    if (coordinator_ended_) return;
    if (!launcher_.is_stopping || node == kCoordinator) start(node);
  });
}

void Cluster::resume(Pid pid) {
  Process& process = processes_[pid];
  if (!process.is_alive) return;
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
