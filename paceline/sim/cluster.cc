#include "paceline/sim/cluster.h"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <utility>

#include "paceline/algo/coding/registry.h"
#include "paceline/algo/sync/registry.h"
#include "paceline/base/text.h"
#include "paceline/core/decision_json.h"
#include "paceline/core/push/coded/library.h"
#include "paceline/core/push/push.h"
#include "paceline/protocol/codec.h"
#include "paceline/sim/quadratic.h"

namespace paceline::sim {
namespace {

constexpr std::uint64_t kEventsMax = 20'000'000;
constexpr std::uint64_t kTellEvery = 256;  // events
// Unchecked: if nobody computes for so long, nobody ever will.
constexpr Duration kStill = std::chrono::hours(1);
// Nor does a run end whose policy drops so many pushes of each worker for one that it applies.
constexpr std::uint64_t kMaxDropped = 100;

}  // namespace

std::unique_ptr<coding::GradientCode> code_of(const Scenario& scenario) {
  if (scenario.run.code.empty()) return nullptr;
  auto code = coding::make_run_code(scenario.run.code, scenario.run.workers, scenario.run.seed);
  PACELINE_CHECK(code.has_value(), "a scenario names a code that can be made");
  return std::move(code->linear);
}

Cluster::Cluster(const Scenario& scenario, const SimOptions& options, core::GradientSource& source)
    : scenario_(scenario),
      options_(options),
      source_(source),
      rng_(Rng(scenario.seed).stream("cluster")),
      network_(world_, *this, scenario_, options.check) {
  const std::uint32_t workers = scenario_.run.workers;
  scenario_.run.codes = &core::coded::library();
  if (options_.policy) scenario_.policy.clear();
  if (options_.check) {
    updates_ = std::make_unique<UpdateChecker>(scenario_, source, code_of(scenario_));
    if (!options_.policy) {
      sync_ = std::make_unique<SyncChecker>(make_policy()->spec(), code_of(scenario_),
                                            scenario_.run.local_steps);
    }
  } else {
    scenario_.run.metrics_every = scenario_.limit;  // nobody reads them
    scenario_.run.record_decisions = !!options_.decisions;
  }
  for (std::uint32_t w = 0; w < workers; ++w) {
    const Rng run(scenario_.seed);
    step_clocks_.emplace_back(speed_of(w), run.stream("speed", w), run.stream("together"));
  }
  computed_.resize(workers);
  released_.resize(workers);
  step_faults_.resize(workers);
  queues_.resize(scenario_.run.servers);
}

std::unique_ptr<sync::SyncPolicy> Cluster::make_policy() const {
  if (options_.policy) return options_.policy();
  auto policy = sync::make_policy(scenario_.policy, scenario_.run.local_steps);
  PACELINE_CHECK(policy.has_value(), "a scenario names a known policy");
  return std::move(*policy);
}

SimResult Cluster::run() {
  plan_starts();
  plan_faults();
  while (result_.failure.empty() && !world_.is_empty() && !is_over()) {
    if (is_cut_before(world_.next())) {
      world_.wait_until(*cut_);
      sum_up();
      return std::move(result_);
    }
    if (updates_ && events_ > kEventsMax) fail("promise 5: it runs, and does not end");
    if (world_.next() > scenario_.limit) {
      give_up(cat("the run has not ended after ", fixed(to_seconds(scenario_.limit), 0),
                  " s of virtual time"));
      break;
    }
    world_.run_next();
    if (options_.check) check_progress();
    if (options_.progress && events_ % kTellEvery == 0) options_.progress(share_done());
  }
  const bool was_cut = !result_.error.empty() || !result_.endless.empty();
  if (result_.failure.empty() && (options_.check || !was_cut)) check_end();
  sum_up();
  return std::move(result_);
}

bool Cluster::is_over() const {
  if (options_.check) return coordinator_ended_ && alive_ == 0;
  // Who is paused until next year has no part in the run any more.
  return (coordinator_ended_ && alive_ == paused_) || !result_.error.empty() ||
         !result_.endless.empty();
}

void Cluster::give_up(const std::string& why) {
  if (options_.check) return fail(cat("promise 5: ", why));
  result_.endless = cat(why, ": ", coordinator().stats().applied, " pushes are applied, ",
                        computing_, " of ", scenario_.run.workers, " workers compute");
}

void Cluster::look_for_life() {
  if (options_.check || coordinator_ == nullptr || coordinator_ended_) return;
  const core::RunStats& stats = coordinator().stats();
  if (stats.dropped / (stats.applied + 1) > kMaxDropped * scenario_.run.workers &&
      !scenario_.stop_at) {
    return give_up(cat("the policy has dropped ", stats.dropped, " pushes"));
  }
  if (computing_ > 0 || world_.now() - moved_ <= kStill) return;
  give_up(cat("no worker has computed anything since ", fixed(to_seconds(moved_), 1),
              " s of virtual time"));
}

double Cluster::share_done() const {
  if (coordinator_ == nullptr) return 0;
  const core::RunStats& stats = coordinator_->stats();
  if (scenario_.stop_at) {
    return std::clamp(to_seconds(world_.now() - stats.started) / to_seconds(*scenario_.stop_at),
                      0.0, 1.0);
  }
  return static_cast<double>(stats.samples) /
         static_cast<double>(std::max<std::uint64_t>(stats.samples_budget, 1));
}

// Nothing more happens before the run is to be cut.
bool Cluster::is_cut_before(Time next) {
  if (!scenario_.stop_at || coordinator_ended_) return false;
  if (!cut_ && coordinator().stats().training) {
    cut_ = coordinator().stats().started + *scenario_.stop_at;
  }
  return cut_ && next > *cut_;
}

void Cluster::sum_up() {
  const Time now = world_.now();
  result_.events = events_;
  result_.ended = now;
  result_.stats = coordinator_ended_ ? coordinator().stats() : coordinator().stats_at(now);
  const auto scaled = [&](std::uint64_t bytes) {
    return static_cast<std::uint64_t>(
        std::llround(static_cast<double>(bytes) * scenario_.payload_scale));
  };
  result_.stats.pushed_bytes = scaled(result_.stats.pushed_bytes);
  result_.stats.pulled_bytes = scaled(result_.stats.pulled_bytes);
  std::uint64_t pushes = 0;
  Duration waited{};
  const double seconds =
      to_seconds(coordinator_ended_.value_or(now) - coordinator().stats().started);
  for (const Queue& queue : queues_) {
    pushes += queue.pushes;
    waited += queue.waited;
    const Duration busy = queue.busy - std::max(queue.free - now, Duration{});
    result_.server_busy_share.push_back(seconds > 0 ? to_seconds(busy) / seconds : 0);
  }
  if (pushes > 0) result_.server_queue_seconds = to_seconds(waited) / static_cast<double>(pushes);
  fold(static_cast<std::uint64_t>(now.count()));
  result_.hash = options_.check ? hash_ : 0;
  result_.lost_messages = network_.lost();
  result_.link_breaks = network_.breaks();
}

// ---- inputs ----

// What happens at once to a process happens in an event of its own, after what it is doing now.
void Cluster::deliver(Pid pid, core::Input input) {
  world_.plan(world_.now(),
              [this, pid, input = std::move(input)]() mutable { take_in(pid, input); });
}

void Cluster::take_in(Pid pid, core::Input& input) {
  Process& process = processes_[pid];
  if (!process.is_alive) return;
  if (process.is_paused) {
    process.inbox.push_back(std::move(input));
  } else {
    perform(pid, input);
  }
}

// A server takes one push after the other. A question after a push waits behind it, as on a link.
void Cluster::receive(Pid pid, core::Input& input) {
  const Process& process = processes_[pid];
  if (scenario_.service_time == Duration{} || process.node.role != Role::Server ||
      process.is_paused) {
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
  if (is_event) ++events_;
  if (options_.check) {
    fold(static_cast<std::uint64_t>(world_.now().count()));
    fold(pid * std::uint64_t{64} + input.index());
  }
  if (options_.check || options_.keep_log) see_input(pid, input);
  const std::uint64_t steps = options_.observer != nullptr ? steps_of_held(pid, input) : 0;
  outputs_.clear();
  std::visit(
      [&](auto& role) {
        if constexpr (requires { role->step(world_.now(), input, outputs_); }) {
          role->step(world_.now(), input, outputs_);
        }
      },
      process.role);
  if (options_.observer != nullptr && pid == coordinator_pid_) observe_pushed(input, steps);
  const bool is_tick = std::holds_alternative<core::TimerFired>(input);
  if (is_tick && pid == coordinator_pid_ && !replicated_.empty()) end_frozen_servers();
  if (updates_ && process.node.role == Role::Server) {
    const auto& server = std::get<std::unique_ptr<core::ReplicatedServer>>(process.role);
    fail(updates_->stepped(server->server(), process.node.index));
  }
  for (core::Output& output : outputs_) {
    if (!result_.failure.empty()) break;
    carry_out(pid, output);
  }
  // The oracle learns of a decision when it is sent: only then are all of its messages looked at.
}

// ---- outputs ----

void Cluster::carry_out(Pid pid, core::Output& output) {
  if (auto* send = std::get_if<core::Send>(&output)) {
    carry_out(pid, *send);
  } else if (auto* connect = std::get_if<core::Connect>(&output)) {
    network_.connect(pid, connect->node, connect->address);
  } else if (auto* disconnect = std::get_if<core::Disconnect>(&output)) {
    network_.disconnect(pid, disconnect->node);
  } else if (auto* timer = std::get_if<core::SetTimer>(&output)) {
    carry_out(pid, *timer);
  } else if (auto* compute = std::get_if<core::Compute>(&output)) {
    carry_out(pid, *compute);
  } else if (const auto* more = std::get_if<core::ComputeMore>(&output)) {
    carry_out(pid, *more);
  } else if (const auto* cancel = std::get_if<core::Cancel>(&output)) {
    carry_out(pid, *cancel);
  } else if (auto* measure = std::get_if<core::Measure>(&output)) {
    carry_out(pid, *measure);
  } else if (auto* initial = std::get_if<core::MakeInitial>(&output)) {
    carry_out(*initial);
  } else if (auto* line = std::get_if<core::Log>(&output)) {
    log(pid, line->text);
  } else if (auto* record = std::get_if<core::Record>(&output)) {
    carry_out(*record);
  } else if (auto* save = std::get_if<core::Save>(&output)) {
    carry_out(pid, *save);
  } else if (auto* read = std::get_if<core::ReadOptimizer>(&output)) {
    deliver(pid, core::carry_out(*read, *processes_[pid].trainer));
  } else if (auto* write = std::get_if<core::WriteOptimizer>(&output)) {
    Process& process = processes_[pid];
    if (process.computes) process.then_write = *write;
    if (!process.computes) core::carry_out(*write, *process.trainer);
  } else if (const auto* replicated = std::get_if<core::Replicated>(&output)) {
    const std::uint32_t server = processes_[pid].node.index;
    if (replicated->is_replicated) replicated_.insert(server);
    if (!replicated->is_replicated) replicated_.erase(server);
  } else if (auto* stop = std::get_if<core::Stop>(&output)) {
    carry_out(pid, *stop);
  }
}

void Cluster::carry_out(Pid pid, core::Send& send) {
  if (updates_) see_send(pid, send);
  if (options_.observer != nullptr && pid == coordinator_pid_) observe(send);
  network_.send(pid, send);
}

void Cluster::carry_out(Pid pid, const core::SetTimer& timer) {
  const std::uint64_t number = ++timers_set_;
  processes_[pid].timers.at(static_cast<std::size_t>(timer.id)) = number;
  world_.plan(std::max(timer.at, world_.now()), [this, pid, id = timer.id, number] {
    std::uint64_t& set = processes_[pid].timers.at(static_cast<std::size_t>(id));
    if (set != number) return;
    set = 0;
    look_for_life();
    core::Input fired = core::TimerFired{id};
    take_in(pid, fired);
  });
}

void Cluster::carry_out(Pid pid, core::Compute& compute) {
  Process& process = processes_[pid];
  const std::uint32_t worker = process.node.index;
  if (std::exchange(process.computes, true)) return fail("a worker computes two gradients at once");
  process.progressed = world_.now();
  ++computing_;
  const bool torn = may_be_torn_ || network_.lost() + network_.breaks() > 0;
  if (updates_) fail(updates_->computes({worker}, compute, torn));
  if (options_.observer != nullptr) options_.observer->computing({worker}, since_release());
  process.computing = std::move(compute);
  const bool is_batch = process.computing->gradients > 0;  // and not the push of local steps alone
  const Step step = computed_[worker];
  if (is_batch) ++computed_[worker];
  // A partition takes what a batch takes; a slow step is slow for all of them.
  process.batch_takes = is_batch ? step_clocks_[worker].next(world_.now()) : Duration{};
  const Duration took = process.batch_takes * process.computing->gradients;
  process.is_cancelled = false;
  process.compute = ++computes_;
  std::erase_if(step_faults_[worker], [&](const Fault* fault) {
    if (fault->step != step) return false;
    world_.plan(world_.now() + took / 2, [this, fault] { carry_out(*fault); });
    return true;
  });
  world_.plan(world_.now() + took,
              [this, pid, number = process.compute] { finish_compute(pid, number); });
}

void Cluster::carry_out(Pid pid, const core::ComputeMore& more) {
  Process& process = processes_[pid];
  if (process.computes) return fail("a worker is asked for more while it computes");
  world_.plan(world_.now() + process.batch_takes / 16, [this, pid, made = core::carry_out(more)] {
    if (!processes_[pid].is_alive) return;
    core::Input input = made;
    take_in(pid, input);
  });
}

// It stops between two layers: at once, as far as virtual time can tell.
void Cluster::carry_out(Pid pid, const core::Cancel& cancel) {
  Process& process = processes_[pid];
  if (!process.computes || process.computing->step != cancel.step) return;
  process.is_cancelled = true;
  process.compute = ++computes_;
  world_.plan(world_.now(), [this, pid, number = process.compute] { finish_compute(pid, number); });
}

void Cluster::finish_compute(Pid pid, std::uint64_t number) {
  Process& process = processes_[pid];
  if (!process.is_alive || process.compute != number) return;
  process.computes = false;
  --computing_;
  moved_ = world_.now();
  core::GradientComputed computed = core::carry_out(*process.computing, *process.trainer,
                                                    std::atomic<bool>(process.is_cancelled));
  process.computing.reset();
  if (const auto write = std::exchange(process.then_write, std::nullopt)) {
    core::carry_out(*write, *process.trainer);
  }
  if (options_.observer != nullptr) {
    options_.observer->computed({process.node.index}, since_release());
  }
  const std::string& problem = computed.error.empty() ? computed.problem : computed.error;
  if (!problem.empty() && !process.is_cancelled) {
    source_failed(pid, cat("no gradient: ", problem));
  }
  if (updates_ && !computed.parts.empty()) process.made = computed;
  core::Input input = std::move(computed);
  take_in(pid, input);
}

void Cluster::source_failed(Pid pid, const std::string& why) {
  if (!result_.error.empty()) return;
  const Process& process = processes_[pid];
  const bool computes = process.node.role == Role::Worker;
  result_.error = cat(to_string(process.node),
                      computes ? cat(", step ", computed_[process.node.index] - 1) : std::string(),
                      ", at ", fixed(to_seconds(world_.now()), 1), " s of virtual time: ", why);
}

const Speed& Cluster::speed_of(std::uint32_t worker) const {
  static const Speed kDefault;
  const auto& speeds = scenario_.speeds;
  return speeds.empty() ? kDefault : speeds[std::min<std::size_t>(worker, speeds.size() - 1)];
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
  if (!options_.check) return;
  fold(record.line);
  result_.decisions.push_back(record.line);
  const auto line = core::parse_decision(record.line);
  if (!line) return fail(cat("decisions.jsonl: ", to_string(line.error())));
  if (to_json(*line) != record.line) return fail("decisions.jsonl: not read as it was written");
  if (const auto* pushed = std::get_if<sync::Pushed>(&line->event.what)) {
    fail(updates_->told(pushed->push));
  }
  const auto* left = std::get_if<sync::Left>(&line->event.what);
  if (left != nullptr && left->may_return) updates_->lost_a_worker();
  if (sync_ && !std::holds_alternative<sync::Resumed>(line->event.what)) fail(sync_->check(*line));
  const bool may_be_silent = std::holds_alternative<sync::Stepped>(line->event.what) ||
                             std::holds_alternative<sync::Waited>(line->event.what) ||
                             std::holds_alternative<sync::Planned>(line->event.what);
  if (line->decision.reason.empty() && !may_be_silent)
    fail("promise 1: a policy is told what makes no sense");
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
  const auto written =
      scenario_.rolls_back ? std::make_shared<const core::Checkpoint>(checkpoint) : nullptr;
  if (written && updates_) updates_->saved(checkpoint.version);
  world_.plan(world_.now() + takes, [this, pid, is_full, written] {
    if (written && !is_full) {
      const bool is_torn = !is_alive(pid) || rng_.chance(scenario_.torn.of, scenario_.torn.in);
      if (!is_torn) on_disk_ = written;
      result_.torn_checkpoints += is_torn;
    }
    deliver(pid, core::Saved{is_full ? "the disk is full" : ""});
  });
  if (!is_last) return;
  result_.parameters.clear();  // of a coordinator that died after it had saved them
  for (const core::Checkpoint::Shard& shard : checkpoint.shards) {
    const auto values = shard.parameters();
    result_.parameters.insert(result_.parameters.end(), values.begin(), values.end());
  }
}

void Cluster::carry_out(Pid pid, const core::Stop& stop) {
  const auto* server = std::get_if<std::unique_ptr<core::ReplicatedServer>>(&processes_[pid].role);
  const bool is_replica = processes_[pid].node.role == Role::Replica;
  if (is_replica && !(*server)->follows()) return take_place(pid);
  end_process(pid, to_int(stop.exit_code), stop.why);
}

// ---- the observer ----

std::uint64_t Cluster::steps_of_held(Pid pid, const core::Input& input) {
  const auto* received = std::get_if<core::Received>(&input);
  if (pid != coordinator_pid_ || received == nullptr) return 0;
  const auto* held = std::get_if<protocol::Held>(&received->message);
  return held == nullptr ? 0 : coordinator().stats().workers.at(held->push.worker.value).steps;
}

void Cluster::observe_pushed(const core::Input& input, std::uint64_t steps_before) {
  if (steps_of_held(coordinator_pid_, input) == steps_before) return;
  const auto& held = std::get<protocol::Held>(std::get<core::Received>(input).message);
  options_.observer->pushed(held.push, since_release());
}

void Cluster::observe(const core::Send& send) {
  if (const auto* decide = std::get_if<protocol::Decide>(&send.message)) {
    if (decide->number <= observed_) return;  // to another server, or again
    observed_ = decide->number;
    for (const protocol::Update& update : decide->updates) {
      options_.observer->updated(update.pushes, since_release());
    }
  } else if (const auto* lease = std::get_if<protocol::Lease>(&send.message)) {
    const PushId push{{send.to.index}, lease->incarnation, lease->step};
    const PushId last = std::exchange(released_[send.to.index], push);
    if (last == push) return;  // again
    if (last.incarnation != push.incarnation) {
      options_.observer->came_back(push.worker, since_release());
    }
    options_.observer->released(push, since_release());
  }
}

void Cluster::log(Pid pid, const std::string& text) {
  if (!options_.keep_log) return;
  const Process& process = processes_[pid];
  result_.log.push_back(cat(fixed(to_seconds(world_.now()), 6), " ", to_string(process.node), "/",
                            process.life, ": ", text));
}

}  // namespace paceline::sim
