#include "paceline/sim/ps/cluster.h"

#include <algorithm>
#include <atomic>
#include <utility>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/text.h"
#include "paceline/core/ps/push/coded/library.h"
#include "paceline/core/ps/push/push.h"

namespace paceline::sim {
namespace {

constexpr std::uint64_t kMaxEvents = 20'000'000;
// Time without any computation after which an unchecked run is stuck.
constexpr Duration kStill = std::chrono::hours(1);
// Dropped pushes of each worker, for one applied push, at which the run is also stuck.
constexpr std::uint64_t kMaxDropped = 100;

core::agent::Options agent_options(const Scenario& scenario) {
  core::agent::Options options = scenario.agent;
  options.is_script = scenario.script.has_value();
  options.evaluates = scenario.run.evaluation.enabled;
  options.is_resumed = scenario.run.history.resume != nullptr;
  options.engine = core::Engine::ParameterServer;
  options.servers = scenario.run.servers;
  if (scenario.backups > 0) options.backups = core::agent::Backups::On;
  options.can_have_backups = !scenario.run.code.starts_with("lowrank");
  options.has_code = !scenario.run.code.empty();
  return options;
}

}  // namespace

Cluster::Cluster(const Scenario& scenario, const SimOptions& options, core::GradientSource& source,
                 const MakeChecker& make_checker, SimResult& result)
    : Driver(scenario, agent_options(scenario), options, make_checker != nullptr, result),
      source_(source) {
  const std::uint32_t workers = scenario_.run.workers;
  scenario_.run.codes = &core::ps::coded::library();
  if (options_.policy) scenario_.policy.clear();
  if (options_.observer != nullptr) watch_.emplace(*options_.observer, workers);
  if (is_checked_) {
    checker_ = make_checker({scenario_, source, world_, processes_, topology_, hosts_.checker()});
    hosts_.checker().on_generation = [this](const auto& map, Site leader) {
      checker_->see_generation(map, leader);
    };
    expect_policy();
  } else {
    scenario_.run.recording.metrics_every = scenario_.limit;  // Nobody reads the metrics.
    scenario_.run.recording.decisions = !!options_.decisions;
  }
  hosts_.disk(0).checkpoint = scenario_.run.history.resume;
}

Cluster::Slot& Cluster::slot_of(std::uint32_t rank) {
  for (auto w = static_cast<std::uint32_t>(slots_.size()); w <= rank; ++w) {
    const Rng run(scenario_.seed);
    static const Speed kDefault;
    const auto& all = scenario_.speeds;
    const Speed& speed = all.empty() ? kDefault : all[std::min<std::size_t>(w, all.size() - 1)];
    slots_.push_back({StepClock(speed, run.stream("speed", w), run.stream("together"))});
  }
  return slots_[rank];
}

std::unique_ptr<sync::SyncPolicy> Cluster::make_policy() const {
  if (options_.policy) return options_.policy();
  auto policy = sync::make_policy(scenario_.policy);
  PACELINE_CHECK(policy.has_value(), "a scenario names a known policy");
  return std::move(*policy);
}

// The checker does not know a policy that the caller has brought.
void Cluster::expect_policy() {
  if (checker_ && !options_.policy) checker_->expect_policy(make_policy()->spec());
}

void Cluster::run() {
  await_first_workers();
  hosts_.begin();
  plan_faults();
  if (run_events()) {
    const bool was_cut = !result_.error.empty() || !result_.endless.empty();
    if (!ended_ && (is_checked_ || !was_cut))
      fail("promise 5: nothing is left to happen, and no end");
    scenario_.may_fail = scenario_.may_fail || hosts_.checker().may_end_early();
    if (checker_ && result_.failure.empty()) fail(checker_->check_end(coordinator(), result_));
  }
  sum_up(ended_ ? coordinator().stats() : coordinator().stats_at(world_.now()));
  sum_up_queues();
  if (checker_) result_.hash = checker_->final_hash();
  if (result_.endless.empty()) return;
  result_.endless += cat(": ", result_.stats.pushes.applied, " pushes are applied, ",
                         activity_.computing, " of ", scenario_.run.workers, " workers compute");
}

void Cluster::after_event() {
  if (!checker_ || !result_.failure.empty()) return;
  if (result_.events > kMaxEvents) fail("promise 5: it runs, and does not end");
  fail(checker_->check_progress(coordinator(), coordinator_pid_, ended_));
}

// An unchecked run does not wait for a process that is still paused.
bool Cluster::is_over() {
  if (!is_checked_ && !result_.error.empty()) return true;
  if (!ended_) return false;
  for (; awaited_ < processes_.size(); ++awaited_) {
    if (is_checked_ ? is_alive(awaited_) : answers(awaited_)) return false;
  }
  return !is_checked_ || !hosts_.is_running();
}

void Cluster::give_up_if_stuck() {
  if (is_checked_ || coordinator_ == nullptr || ended_) return;
  const core::RunStats& stats = coordinator().stats();
  if (stats.pushes.dropped / (stats.pushes.applied + 1) > kMaxDropped * scenario_.run.workers &&
      !scenario_.stop_at) {
    return give_up(cat("the policy has dropped ", stats.pushes.dropped, " pushes"));
  }
  if (activity_.computing > 0 || world_.now() - activity_.last <= kStill) return;
  give_up(cat("no worker has computed anything since ", fixed(to_seconds(activity_.last), 1),
              " s of virtual time"));
}

void Cluster::sum_up_queues() {
  const Time now = world_.now();
  std::uint64_t pushes = 0;
  Duration waited{};
  const double seconds = to_seconds(ended_.value_or(now) - coordinator().stats().started);
  for (const Queue& queue : queues_) {
    pushes += queue.pushes;
    waited += queue.waited;
    const Duration busy = queue.busy - std::max(queue.free - now, Duration{});
    result_.server_busy_share.push_back(seconds > 0 ? to_seconds(busy) / seconds : 0);
  }
  if (pushes > 0) result_.server_queue_seconds = to_seconds(waited) / static_cast<double>(pushes);
}

// ---- inputs ----

// A server takes one push after the other. A question after a push waits behind it, as on a link.
void Cluster::receive(Pid pid, core::Input& input) {
  const Process& process = processes_[pid];
  if (scenario_.service_time == Duration{} || process.node.role != Role::Server || !answers(pid)) {
    return take_in(pid, input);
  }
  const protocol::Message& message = std::get<core::Received>(input).message;
  const bool is_push = std::holds_alternative<protocol::Push>(message);
  if (!is_push && !std::holds_alternative<protocol::PushQuery>(message)) return take_in(pid, input);
  Queue& queue = queues_[process.node.index];
  const Time begin = std::max(world_.now(), queue.free);
  if (is_push) {
    ++queue.pushes;
    queue.waited += begin - world_.now();
    queue.busy += scenario_.service_time;
    queue.free = begin + scenario_.service_time;
  }
  world_.plan(is_push ? queue.free : begin,
              [this, pid, later = std::move(input)]() mutable { take_in(pid, later); });
}

void Cluster::perform(Pid pid, const core::Input& input) {
  Process& process = processes_[pid];
  const bool is_event = std::holds_alternative<core::Received>(input) ||
                        std::holds_alternative<core::TimerFired>(input) ||
                        std::holds_alternative<core::GradientComputed>(input) ||
                        std::holds_alternative<core::MoreComputed>(input) ||
                        std::holds_alternative<core::Measured>(input);
  if (is_event) ++result_.events;
  if (std::holds_alternative<core::TimerFired>(input)) give_up_if_stuck();
  const auto* received = std::get_if<core::Received>(&input);
  if (received != nullptr && std::holds_alternative<protocol::Interrupt>(received->message)) {
    const Fault* const hang = process.thread.hang;
    return hang != nullptr ? hit(pid, *hang) : fail("a healthy worker is interrupted");
  }
  hosts_.took(pid, input);
  if (process.cached && std::holds_alternative<core::SaveNow>(input)) save_cache(pid);
  if (process.cached && received != nullptr) process.cached->note(*received);
  if (const auto* main = std::get_if<core::MainChanged>(&input)) {
    process.is_main = main->is_main;
    if (process.is_main && process.thread.script != nullptr && process.thread.script->has_ended())
      hosts_.say(pid, core::agent::ScriptEnded{});
  }
  if (checker_) checker_->see_input(pid, input);
  if (options_.keep_log) log_input(pid, input);
  const bool is_watched = watch_ && pid == coordinator_pid_;
  if (is_watched) watch_->before(input, coordinator().stats());
  outputs_.clear();
  std::visit(
      [&](auto& role) {
        if constexpr (requires { role->step(world_.now(), input, outputs_); }) {
          outputs_ = role->step(world_.now(), input, std::move(outputs_));
        } else if constexpr (requires { role->inner(); }) {
          outputs_ = role->step(world_.now(), input);
        }
      },
      process.role);
  if (is_watched) watch_->after(input, coordinator().stats(), since_release());
  if (options_.tap && pid == coordinator_pid_) {
    options_.tap(world_.now(), input, outputs_, coordinator().stats());
  }
  if (process.node == kCoordinator) {
    using Leased = std::unique_ptr<core::Leased<core::ps::Coordinator>>;
    hosts_.stepped(pid, std::get<Leased>(process.role)->inner().stats());
  }
  if (checker_ && process.node.role == Role::Server) fail(checker_->see_step(pid));
  carry_out_all(pid, outputs_);
  // The input may have brought the lease that a script waits for.
  if (scenario_.script && is_alive(pid) && processes_[pid].thread.is_blocked && !script_blocks(pid))
    begin_compute(pid);
}

// ---- outputs ----

void Cluster::on_output(Pid pid, core::Output& output) {
  if (auto* send = std::get_if<core::Send>(&output)) {
    on_send(pid, *send);
  } else if (auto* compute = std::get_if<core::Compute>(&output)) {
    carry_out(pid, *compute);
  } else if (const auto* more = std::get_if<core::ComputeMore>(&output)) {
    carry_out(pid, *more);
  } else if (const auto* decode = std::get_if<core::Decode>(&output)) {
    world_.plan(world_.now() + std::chrono::milliseconds(1), [this, pid, job = *decode] {
      job.run();
      core::Input input = core::TimerFired{core::TimerId::Wake};
      take_in(pid, input);
    });
  } else if (const auto* cancel = std::get_if<core::Cancel>(&output)) {
    carry_out(pid, *cancel);
  } else if (auto* measure = std::get_if<core::Measure>(&output)) {
    carry_out(pid, *measure);
  } else if (auto* initial = std::get_if<core::MakeInitial>(&output)) {
    carry_out(*initial);
  } else if (auto* record = std::get_if<core::Record>(&output)) {
    if (pid == coordinator_pid_) carry_out(*record);
  } else if (auto* save = std::get_if<core::Save>(&output)) {
    carry_out(pid, *save);
  } else if (const auto* replicated = std::get_if<core::Replicated>(&output)) {
    hosts_.say(pid, *replicated);
  } else if (auto* stop = std::get_if<core::Stop>(&output)) {
    carry_out(pid, *stop);
  }
}

void Cluster::on_send(Pid pid, core::Send& send) {
  auto* const pong = std::get_if<protocol::Pong>(&send.message);
  if (pong != nullptr && processes_[pid].thread.hang != nullptr) {
    const Duration lasted = world_.now() - processes_[pid].thread.hung_since;
    const auto nanoseconds = static_cast<std::uint64_t>(lasted.count());
    pong->activity = {protocol::Activity::Kind::Loading, nanoseconds, nanoseconds, 1};
  }
  if (checker_) fail(checker_->see_send(pid, send));
  if (watch_ && pid == coordinator_pid_) watch_->sent(send, since_release());
}

void Cluster::carry_out(Pid pid, core::Compute& compute) {
  ComputeThread& thread = processes_[pid].thread;
  if (thread.job) return fail("a worker computes two gradients at once");
  ++activity_.computing;
  if (checker_) fail(checker_->see_compute(pid, compute, network_.lost() + network_.breaks() > 0));
  thread.job = std::move(compute);
  thread.is_cancelled = false;
  ++thread.serial;
  if (!script_blocks(pid)) return begin_compute(pid);
  thread.is_blocked = true;
  if (!scenario_.script->patience || thread.script->has_ended()) return;
  world_.plan(world_.now() + *scenario_.script->patience, [this, pid, serial = thread.serial] {
    const ComputeThread& later = processes_[pid].thread;
    if (is_alive(pid) && later.is_blocked && later.serial == serial) begin_compute(pid);
  });
}

// A script never answers once it has ended.
bool Cluster::script_blocks(Pid pid) {
  const Process& process = processes_[pid];
  Script* const script = process.thread.script;
  const core::Compute& job = *process.thread.job;
  if (script == nullptr) return false;
  if (!script->has_ended() && script->ends_before(job.begin)) end_script(pid);
  if (script->has_ended()) return true;
  return !script->can_begin(job.begin,
                            std::get<std::unique_ptr<core::ps::Worker>>(process.role)->samples());
}

void Cluster::begin_compute(Pid pid) {
  ComputeThread& thread = processes_[pid].thread;
  Slot& slot = slot_of(node_of(pid).index);
  thread.is_blocked = false;
  const bool is_batch = thread.job->gradients > 0;  // Under a code all its partitions may be empty.
  const Step step = slot.computed;
  if (is_batch) ++slot.computed;
  // A partition takes as long as a batch. A slow step is slow for all its partitions.
  thread.batch_takes = is_batch ? slot.clock.next(world_.now()) : Duration{};
  const Duration took = thread.batch_takes * thread.job->gradients;
  std::erase_if(slot.faults, [&](const Fault* fault) {
    if (fault->step != step) return false;
    world_.plan(world_.now() + took / 2, [this, fault] { carry_out(*fault); });
    return true;
  });
  world_.plan(world_.now() + took,
              [this, pid, serial = thread.serial] { finish_compute(pid, serial); });
}

void Cluster::carry_out(Pid pid, const core::ComputeMore& more) {
  const ComputeThread& thread = processes_[pid].thread;
  if (thread.job) return fail("a worker is asked for more while it computes");
  world_.plan(world_.now() + thread.batch_takes / 16,
              [this, pid, made = core::ps::carry_out(more)] {
                core::Input input = made;
                take_in(pid, input);
              });
}

// A real trainer stops between two layers, which takes no virtual time. A script that waits for its
// loader notices nothing.
void Cluster::carry_out(Pid pid, const core::Cancel& cancel) {
  ComputeThread& thread = processes_[pid].thread;
  if (!thread.job || thread.job->step != cancel.step) return;
  thread.is_cancelled = true;
  if (thread.is_blocked) return;
  world_.plan(world_.now(), [this, pid, serial = ++thread.serial] { finish_compute(pid, serial); });
}

void Cluster::finish_compute(Pid pid, std::uint32_t serial) {
  Process& process = processes_[pid];
  ComputeThread& thread = process.thread;
  if (!process.is_alive || thread.serial != serial || thread.hang != nullptr) return;
  --activity_.computing;
  activity_.last = world_.now();
  if (const std::optional<BadWorker>& bad = scenario_.bad_worker) {
    const Step made = slots_[process.node.index].computed;
    const bool is_bad = process.node == worker_node(bad->worker) && made > bad->from &&
                        made - bad->from <= bad->steps;
    source_.set_factor(is_bad ? bad->factor : 1);
  }
  core::GradientComputed computed =
      core::ps::carry_out(*thread.job, *thread.trainer, std::atomic<bool>(thread.is_cancelled));
  thread.job.reset();
  const std::string& problem = computed.error.empty() ? computed.problem : computed.error;
  if (!problem.empty() && !thread.is_cancelled) {
    source_failed(pid, cat("no gradient: ", problem));
  }
  if (checker_ && !computed.parts.empty()) process.made = computed;
  core::Input input = std::move(computed);
  take_in(pid, input);
}

void Cluster::source_failed(Pid pid, const std::string& why) {
  if (!result_.error.empty()) return;
  const Process& process = processes_[pid];
  const bool computes = process.node.role == Role::Worker;
  result_.error =
      cat(to_string(process.node),
          computes ? cat(", step ", slots_[process.node.index].computed - 1) : std::string(),
          ", at ", fixed(to_seconds(world_.now()), 1), " s of virtual time: ", why);
}

void Cluster::carry_out(Pid pid, core::Measure& measure) {
  std::vector<float> all;
  for (const Payload& shard : measure.parameters) {
    all.insert(all.end(), floats(shard).begin(), floats(shard).end());
  }
  core::Measured measured{.number = measure.number};
  if (options_.evaluation == nullptr) {
    measured.accuracy = Quadratic::accuracy(all);
  } else if (const auto result = options_.evaluation->evaluate(all)) {
    measured.accuracy = result->accuracy;
    measured.loss = result->loss;
  } else {
    measured.error = to_string(result.error());
    source_failed(pid, cat("no evaluation: ", measured.error));
  }
  world_.plan(world_.now() + scenario_.evaluation,
              [this, pid, measured] { deliver(pid, measured); });
}

void Cluster::carry_out(core::MakeInitial& initial) {
  std::vector<float> all(scenario_.parameter_count);
  source_.initial_parameters(all);
  std::size_t at = 0;
  for (const MutablePayload& shard : initial.parameters) {
    for (float& value : floats(shard)) value = all.at(at++);
  }
}

void Cluster::carry_out(const core::Record& record) {
  if (record.file != core::Record::File::Decisions) return;
  if (options_.decisions) options_.decisions(record.line);
  if (!is_checked_) return;
  result_.decisions.push_back(record.line);
  fail(checker_->see_decision(record.line));
  if (options_.keep_log) log(coordinator_pid_, record.line);
}

void Cluster::carry_out(Pid pid, const core::Save& save) {
  const core::Checkpoint& checkpoint = save.checkpoint;
  std::uint64_t settled = 0;
  for (const protocol::Range& range : checkpoint.settled) settled += range.count;
  if (settled != checkpoint.samples + checkpoint.samples_skipped) {
    fail("promise 6: a checkpoint miscounts its samples");
  }
  if (options_.saved) options_.saved(save);
  const bool is_last = save.when != core::Save::When::Running;
  const bool is_full = !is_last && rng_.chance(1, 8);
  const Duration takes = is_last && scenario_.faults.empty() ? Duration{} : scenario_.evaluation;
  const auto written = std::make_shared<const core::Checkpoint>(checkpoint);
  const auto write = [this, pid, written] {
    Disk& disk = hosts_.disk(topology_.site_of(pid));
    disk = {.checkpoint = written, .stats = disk.stats};
  };
  world_.plan(world_.now() + takes, [this, pid, is_full, is_last, write] {
    if (!is_full && !is_last) {
      const bool is_torn = !is_alive(pid) || rng_.chance(scenario_.torn.of, scenario_.torn.in);
      if (!is_torn) write();
      result_.torn_checkpoints += is_torn;
    }
    deliver(pid, core::Saved{is_full ? "the disk is full" : ""});
  });
  if (!is_last) return;
  write();
  hosts_.say(pid, core::agent::ModelSaved{save.when == core::Save::When::Complete});
  result_.parameters.clear();  // An earlier coordinator may have saved some.
  for (const core::Checkpoint::Shard& shard : checkpoint.shards) {
    const auto values = shard.parameters();
    result_.parameters.insert(result_.parameters.end(), values.begin(), values.end());
  }
}

void Cluster::save_cache(Pid pid) {
  if (auto checkpoint = processes_[pid].cached->checkpoint()) {
    hosts_.disk(topology_.site_of(pid)).cached =
        std::make_shared<const core::Checkpoint>(std::move(*checkpoint));
  }
  hosts_.say(pid, core::agent::CacheSaved{});
}

void Cluster::carry_out(Pid pid, const core::Stop& stop) {
  const auto* server =
      std::get_if<std::unique_ptr<core::ps::ReplicatedServer>>(&processes_[pid].role);
  const bool is_backup = processes_[pid].node.role == Role::Backup;
  if (is_backup && !(*server)->follows()) return promote(pid);
  if (pid == coordinator_pid_) result_.why = stop.why;
  hosts_.say(pid, stop);
  end_process(pid, to_int(stop.exit_code), stop.why);
}

void Cluster::log_input(Pid pid, const core::Input& input) {
  static constexpr const char* kNames[] = {"Started",       "Received",        "PeerUp",
                                           "PeerDown",      "TimerFired",      "GradientComputed",
                                           "Measured",      "ProcessDied",     "StopRequested",
                                           "MoreComputed",  "Saved",           "TakeOver",
                                           "SaveNow",       "MachinesChanged", "LeaseRenewed",
                                           "BackupDropped", "MainChanged"};
  static_assert(std::size(kNames) == std::variant_size_v<core::Input>);
  if (const auto* received = std::get_if<core::Received>(&input)) {
    log(pid, cat("<- ", to_string(received->from), " ", protocol::name_of(received->message)));
  } else if (!std::holds_alternative<core::TimerFired>(input)) {
    log(pid, kNames[input.index()]);
  }
}

}  // namespace paceline::sim
