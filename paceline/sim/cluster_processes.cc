#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/push/model_trainer.h"
#include "paceline/sim/cluster.h"

// Processes of the simulated cluster: how they begin and end, and what befalls them.
namespace paceline::sim {
namespace {

constexpr Duration kNotice = std::chrono::milliseconds(5);  // until the launcher sees a death
constexpr Duration kSpared = std::chrono::milliseconds(10);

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
      if (!scenario_.rolls_back || scenario_.run.term == 0) start(server_node(s));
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
  if (scenario_.run.evaluator) world_.plan(soon(), [this] { start(kEvaluator); });
}

void Cluster::start(NodeId node) {
  if (node == kCoordinator && coordinator_ != nullptr) begin_anew_if_needed();
  const Pid pid = static_cast<Pid>(processes_.size());
  Process& process = processes_.emplace_back();
  process.node = node;
  process.life = ++lives_;
  process.progressed = world_.now();
  ++alive_;
  network_.process_started(pid);
  at_address_[to_string(node)].push_back(pid);
  const std::string coordinator = to_string(kCoordinator);
  switch (node.role) {
    case Role::Coordinator:
      scenario_.run.policy_for = [this](std::uint64_t local_steps) {
        scenario_.run.local_steps = local_steps;
        if (sync_)
          sync_ = std::make_unique<SyncChecker>(make_policy()->spec(), nullptr, local_steps);
        return make_policy();
      };
      if (coordinator_ != nullptr) {  // it takes over
        scenario_.run.before = coordinator_->stats();
        ++scenario_.run.term;
        if (scenario_.launcher) tell_who_is_gone(pid);
        if (sync_) {
          sync_ = std::make_unique<SyncChecker>(make_policy()->spec(), code_of(scenario_),
                                                scenario_.run.local_steps);
        }
        if (updates_) updates_->taken_over();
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
                              .life = process.life,
                              .codes = scenario_.run.codes,
                              .retry = scenario_.retry,
                              .give_up = scenario_.give_up},
          pool_, node.role == Role::Replica ? to_string(server_node(node.index)) : "");
      break;
    case Role::Worker:
      process.trainer = std::make_unique<core::ModelTrainer>(source_, scenario_.dataset_size);
      process.role = std::make_unique<core::Worker>(
          core::WorkerOptions{.id = {node.index},
                              .coordinator = coordinator,
                              .life = process.life,
                              .parameter_count = scenario_.parameter_count,
                              .dataset_size = scenario_.dataset_size,
                              .tensors = source_.tensors(),
                              .codes = scenario_.run.codes,
                              .step_floor = scenario_.step_floor,
                              .retry = scenario_.retry,
                              .give_up = scenario_.give_up},
          pool_);
      break;
    case Role::Evaluator:
      process.role = std::make_unique<core::Evaluator>(
          core::EvaluatorOptions{.coordinator = coordinator,
                                 .life = process.life,
                                 .parameter_count = scenario_.parameter_count,
                                 .retry = scenario_.retry,
                                 .give_up = scenario_.give_up});
      break;
  }
  deliver(pid, core::Started{});
}

// A new coordinator would wait for them.
void Cluster::tell_who_is_gone(Pid coordinator) {
  for (std::uint32_t w = 0; w < scenario_.run.workers; ++w) {
    const NodeId worker = worker_node({w});
    const auto is_it = [&](const Process& each) { return each.node == worker; };
    if (!processes_at(worker).empty() || std::ranges::none_of(processes_, is_it)) continue;
    if (returning_.contains(worker)) continue;
    world_.plan(world_.now() + kNotice, [this, coordinator, worker] {
      if (!processes_at(worker).empty()) return;
      deliver(coordinator, core::ProcessDied{.node = worker, .cause = "it has ended before"});
    });
  }
}

std::optional<Pid> Cluster::at(const std::string& address) const {
  const auto found = at_address_.find(address);
  if (found == at_address_.end() || found->second.empty()) return std::nullopt;
  return found->second.back();
}

std::vector<Pid> Cluster::processes_at(NodeId node) const {
  const auto found = at_address_.find(to_string(node));
  return found == at_address_.end() ? std::vector<Pid>{} : found->second;
}

void Cluster::end_process(Pid pid, int exit_code, const std::string& why, bool returns) {
  Process& process = processes_[pid];
  process.is_alive = false;
  --alive_;
  if (process.is_paused) --paused_;
  if (process.computes) --computing_;
  moved_ = world_.now();
  process.is_paused = false;
  process.inbox.clear();
  std::erase(at_address_[to_string(process.node)], pid);
  told(process, process.incarnation);
  result_.ends.push_back({process.node, process.life, exit_code, why, world_.now()});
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
    replicated_.erase(process.node.index);
  } else if (rolls_back(process.node)) {
    // nobody is told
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

// As the launcher does it. False: no replica has all that the server had.
bool Cluster::replace(NodeId server) {
  if (server.role != Role::Server || replicated_.erase(server.index) == 0) return false;
  const std::vector<Pid> replicas = processes_at(replica_node(server.index));
  if (replicas.empty()) return false;
  world_.plan(world_.now() + kNotice,
              [this, pid = replicas.back()] { deliver(pid, core::TakeOver{}); });
  return true;
}

// True: the launcher ends the coordinator too, and starts another one.
bool Cluster::rolls_back(NodeId lost) {
  if (lost.role != Role::Server || !scenario_.rolls_back || coordinator_ended_) return false;
  if (is_alive(coordinator_pid_) && coordinator().stats().saved) return false;
  world_.plan(world_.now() + kNotice, [this, pid = coordinator_pid_] {
    if (!is_alive(pid)) return;  // another one comes anyway, or the run has ended
    end_process(pid, -9, "a server is lost", true);
    restart({.node = kCoordinator, .restart_after = kNotice});
  });
  return true;
}

// Before another coordinator starts. New servers have nothing until training goes on.
void Cluster::begin_anew_if_needed() {
  if (!scenario_.rolls_back) return;
  begins_anew_ = begins_anew_ && !coordinator().stats().training;
  for (std::uint32_t s = 0; s < scenario_.run.servers; ++s) {
    begins_anew_ = begins_anew_ || processes_at(server_node(s)).empty();
  }
  scenario_.run.resume = begins_anew_ ? on_disk_ : nullptr;
  if (!begins_anew_) return;
  for (std::uint32_t s = 0; s < scenario_.run.servers; ++s) {
    for (const Pid pid : processes_at(server_node(s))) end_process(pid, 0, "all begin anew");
    start(server_node(s));
  }
  if (updates_) updates_->rolled_back(on_disk_ ? on_disk_->version : 0);
}

// As the launcher does it.
void Cluster::end_frozen_servers() {
  const std::vector<Duration> silence = coordinator().stats().server_silence;
  for (std::uint32_t s = 0; s < silence.size(); ++s) {
    if (silence[s] <= scenario_.run.silence || !replicated_.contains(s)) continue;
    world_.plan(world_.now() + kNotice, [this, s] {
      const std::vector<Pid> found = processes_at(server_node(s));
      if (found.empty() || !processes_[found.back()].is_paused) return;
      end_process(found.back(), -9, "it said nothing");
    });
  }
}

// A replica has stopped, and its process begins again as the server.
void Cluster::take_place(Pid replica) {
  constexpr Duration kAnother = std::chrono::milliseconds(100);
  auto role = std::move(processes_[replica].role);
  const NodeId node = processes_[replica].node;
  end_process(replica, 0, "it goes on in its server's place");
  if (updates_) updates_->replaced(node.index);
  start(server_node(node.index));
  processes_.back().role = std::move(role);
  world_.plan(world_.now() + kAnother, [this, node] {
    if (!coordinator_ended_) start(node);
  });
}

// ---- faults ----

void Cluster::plan_faults() {
  may_be_torn_ = scenario_.network.reordering.of > 0 || !scenario_.cuts.empty();
  for (const Fault& fault : scenario_.faults) {
    if (!fault.step) {
      world_.plan(fault.at, [this, &fault] { carry_out(fault); });
    } else if (fault.node.role == Role::Worker && fault.node.index < step_faults_.size()) {
      step_faults_[fault.node.index].push_back(&fault);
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
      replicated_.contains(shard) && !replicas.empty() && answers(replicas.back());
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
      end_process(pid, -9, "killed by signal 9 (SIGKILL)", fault.restart_after.has_value());
      restart(fault);
    } else if (fault.kind == Fault::Kind::Stop) {
      deliver(pid, core::StopRequested{ExitCode::Interrupted, "Ctrl+C"});
      restart(fault);
    } else if (!process.is_paused) {
      process.is_paused = true;
      ++paused_;
      log(pid, "is paused");
      world_.plan(world_.now() + fault.length, [this, pid] { go_on(pid); });
    }
  }
}

void Cluster::restart(const Fault& fault) {
  const bool is_replaced =
      fault.node.role == Role::Server && (scenario_.replicas > 0 || scenario_.rolls_back);
  if (!fault.restart_after || is_replaced) return;
  ++returning_[fault.node];
  world_.plan(world_.now() + kNotice + *fault.restart_after, [this, node = fault.node] {
    if (--returning_[node] == 0) returning_.erase(node);
    if (!coordinator_ended_) start(node);
  });
}

void Cluster::go_on(Pid pid) {
  Process& process = processes_[pid];
  if (!process.is_alive) return;
  process.is_paused = false;
  --paused_;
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
