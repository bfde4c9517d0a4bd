#include "paceline/sim/parameter_server/cluster.h"

#include <algorithm>
#include <atomic>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/sim/quadratic.h"
#include "paceline/sync/registry.h"

namespace paceline::sim {
namespace {

// Time without any computation after which an unchecked run is stuck.
constexpr Duration kStill = std::chrono::hours(1);
// Dropped pushes of each worker, for one applied push, at which the run is also stuck.
constexpr std::uint64_t kMaxDropped = 100;

cluster::Options agent_options(const Scenario& scenario) {
  cluster::Options options = scenario.agent;
  options.evaluates = scenario.run.evaluation.enabled;
  options.is_resumed = scenario.run.history.resume != nullptr;
  options.engine = core::Engine::ParameterServer;
  options.checkpoint_every = scenario.run.checkpoints.every;
  options.servers = scenario.run.servers;
  return options;
}

Version version_of(const Process& process) {
  const auto* server = std::get_if<std::unique_ptr<parameter_server::Server>>(&process.role);
  return server != nullptr ? (*server)->version() : 0;
}

}  // namespace

Cluster::Cluster(Scenario& scenario, const SimOptions& options, core::GradientSource& source,
                 bool is_checked, SimResult& result)
    : Driver(scenario, agent_options(scenario), options, is_checked, result), source_(source) {
  const std::uint32_t workers = scenario_.run.workers;
  scenario_.run.codes = &parameter_server::coded::library();
  if (options_.policy) scenario_.policy.clear();
  if (options_.observer != nullptr) watch_.emplace(*options_.observer, workers);
  if (!is_checked_) {
    scenario_.run.recording.metrics_every = scenario_.limit;  // Nobody reads the metrics.
    scenario_.run.recording.decisions = !!options_.decisions;
  }
  hosts_.disk(0).checkpoint = scenario_.run.history.resume;
  await_first_workers();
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

void Cluster::run() {
  hosts_.begin();
  plan_departures({ExitCode::Interrupted, "Ctrl+C"});
  if (run_events() && !ended_ && result_.error.empty() && result_.endless.empty()) fail(kNoEnd);
  sum_up_run();
}

void Cluster::sum_up_run() {
  sum_up(ended_ ? coordinator().stats() : coordinator().stats_at(world_.now()));
  sum_up_queues();
  if (result_.endless.empty()) return;
  result_.endless += cat(": ", result_.stats.pushes.applied, " pushes are applied, ",
                         activity_.computing, " of ", scenario_.run.workers, " workers compute");
}

// The run does not wait for a process that is still starting.
bool Cluster::is_over() {
  if (!result_.error.empty()) return true;
  if (!ended_) return false;
  while (awaited_ < states_.size() && !answers(awaited_)) ++awaited_;
  return awaited_ == states_.size();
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
  const Process& process = process_of(pid);
  const bool has_queue = scenario_.service_time > Duration{} && scenario_.update_time == Duration{};
  if (!has_queue || process.node.role != Role::Server || !answers(pid)) return take_in(pid, input);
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
  const bool is_event = std::holds_alternative<core::Received>(input) ||
                        std::holds_alternative<core::TimerFired>(input) ||
                        std::holds_alternative<core::GradientComputed>(input) ||
                        std::holds_alternative<core::MoreComputed>(input) ||
                        std::holds_alternative<core::Encoded>(input) ||
                        std::holds_alternative<core::Measured>(input);
  if (is_event) ++result_.events;
  if (std::holds_alternative<core::TimerFired>(input)) give_up_if_stuck();
  hosts_.took(pid, input);
  const Version before = version_of(process_of(pid));
  step_role(pid, input);
  const Duration busy = step_time(process_of(pid), input, before);
  if (busy == Duration{}) return carry_out_all(pid, outputs_);
  queues_[node_of(pid).index].busy += busy;
  carry_out_after(pid, busy, std::exchange(outputs_, {}));
}

// Returns the duration of the step that has just ended. `before` is the version at its start.
Duration Cluster::step_time(const Process& process, const core::Input& input,
                            Version before) const {
  const auto* received = std::get_if<core::Received>(&input);
  if (scenario_.update_time == Duration{} || process.node.role != Role::Server ||
      received == nullptr)
    return {};
  if (std::holds_alternative<protocol::Push>(received->message)) return scenario_.service_time;
  if (!std::holds_alternative<protocol::Decide>(received->message)) return {};
  return static_cast<Duration::rep>(version_of(process) - before) * scenario_.update_time;
}

void Cluster::step_role(Pid pid, const core::Input& input) {
  Process& process = process_of(pid);
  const bool is_watched = watch_ && pid == coordinator_pid_;
  if (is_watched) watch_->before(input, coordinator().stats());
  outputs_.clear();
  std::visit(
      [&](auto& role) {
        if constexpr (requires { role->step(world_.now(), input, outputs_); }) {
          outputs_ = process.clock.step(*role, world_.now(), input, std::move(outputs_));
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
    using Leased = std::unique_ptr<core::Leased<parameter_server::Coordinator>>;
    hosts_.stepped(pid, std::get<Leased>(process.role)->inner().stats());
  }
}

// ---- outputs ----

void Cluster::on_output(Pid pid, core::Output& output) {
  if (auto* send = std::get_if<core::Send>(&output)) {
    if (watch_ && pid == coordinator_pid_) watch_->sent(*send, since_release());
  } else if (auto* compute = std::get_if<core::Compute>(&output)) {
    carry_out(pid, *compute);
  } else if (const auto* more = std::get_if<core::ComputeMore>(&output)) {
    carry_out(pid, *more);
  } else if (const auto* encode = std::get_if<core::Encode>(&output)) {
    world_.plan(world_.now() + process_of(pid).thread.batch_takes / 16, [this, pid, job = *encode] {
      core::Input input = job.run();
      take_in(pid, input);
    });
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
    if (is_decision(pid, *record) && options_.decisions) options_.decisions(record->line);
  } else if (auto* save = std::get_if<core::Save>(&output)) {
    carry_out(pid, *save);
  } else if (auto* stop = std::get_if<core::Stop>(&output)) {
    carry_out(pid, *stop);
  }
}

void Cluster::carry_out(Pid pid, core::Compute& compute) {
  ComputeThread& thread = process_of(pid).thread;
  if (thread.job) return fail("a worker computes two gradients at once");
  ++activity_.computing;
  thread.job = std::move(compute);
  thread.is_cancelled = false;
  ++thread.serial;
  begin_compute(pid);
}

void Cluster::begin_compute(Pid pid) {
  const ComputeThread& thread = process_of(pid).thread;
  const Duration prediction =
      parameter_server::is_predicted(*thread.job) ? scenario_.update_time : Duration{};
  world_.plan(world_.now() + draw_compute_time(pid) + prediction,
              [this, pid, serial = thread.serial] { finish_compute(pid, serial); });
}

Duration Cluster::draw_compute_time(Pid pid) {
  ComputeThread& thread = process_of(pid).thread;
  Slot& slot = slot_of(node_of(pid).index);
  const bool is_batch = thread.job->gradients > 0;  // Under a code all its partitions may be empty.
  if (is_batch) ++slot.computed;
  // A partition takes as long as a batch. A slow step is slow for all its partitions.
  const std::uint32_t passes = thread.job->gradients;
  thread.began = world_.now();
  thread.step = is_batch ? slot.clock.next_step(world_.now(), 1, passes) : StepTime{};
  thread.batch_takes = (thread.step.length - thread.step.stalled) / std::max(passes, 1U);
  return thread.step.length;
}

void Cluster::carry_out(Pid pid, const core::ComputeMore& more) {
  const ComputeThread& thread = process_of(pid).thread;
  if (thread.job) return fail("a worker is asked for more while it computes");
  world_.plan(world_.now() + thread.batch_takes / 16,
              [this, pid, made = parameter_server::carry_out(more)] {
                core::Input input = made;
                take_in(pid, input);
              });
}

// A real trainer stops between two layers, which takes no virtual time. But a stalled trainer
// notices the cancellation only after its stall.
void Cluster::carry_out(Pid pid, const core::Cancel& cancel) {
  ComputeThread& thread = process_of(pid).thread;
  if (!thread.job || thread.job->step != cancel.step) return;
  thread.is_cancelled = true;
  world_.plan(world_.now() + thread.step.rest_of_stall(world_.now() - thread.began),
              [this, pid, serial = ++thread.serial] { finish_compute(pid, serial); });
}

void Cluster::finish_compute(Pid pid, std::uint32_t serial) {
  Process& process = process_of(pid);
  ComputeThread& thread = process.thread;
  if (!process.is_alive || thread.serial != serial) return;
  --activity_.computing;
  activity_.last = world_.now();
  core::GradientComputed computed = compute_gradient(pid);
  thread.job.reset();
  const std::string& problem = computed.error.empty() ? computed.problem : computed.error;
  if (!problem.empty() && !thread.is_cancelled) {
    source_failed(pid, cat("no gradient: ", problem));
  }
  core::Input input = std::move(computed);
  take_in(pid, input);
}

core::GradientComputed Cluster::compute_gradient(Pid pid) {
  ComputeThread& thread = process_of(pid).thread;
  return parameter_server::carry_out(*thread.job, *thread.trainer,
                                     std::atomic<bool>(thread.is_cancelled));
}

void Cluster::source_failed(Pid pid, const std::string& why) {
  if (!result_.error.empty()) return;
  const Process& process = process_of(pid);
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
    measured.recall = result->recall;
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

void Cluster::carry_out(Pid pid, const core::Save& save) {
  const core::Checkpoint& checkpoint = save.checkpoint;
  const auto write = [this, pid, written = std::make_shared<const core::Checkpoint>(checkpoint)] {
    hosts_.disk(topology_.site_of(pid)).add(written);
  };
  if (node_of(pid).role == Role::Worker) {
    write();
    return hosts_.say(pid, cluster::CacheSaved{checkpoint.saved_progress()});
  }
  if (const Status finite = save.needs_check ? core::check_finite(checkpoint) : Status{}; !finite)
    return deliver(pid, core::Saved{.problem = to_string(finite.error()), .has_diverged = true});
  if (options_.saved) options_.saved(save);
  if (save.when == core::Save::When::Best) {
    hosts_.disk(topology_.site_of(pid)).add_best_model(*checkpoint.evaluation->loss);
    world_.plan(world_.now() + scenario_.evaluation,
                [this, pid] { deliver(pid, core::Saved{.is_best = true}); });
    return;
  }
  const bool is_last = save.is_last();
  const bool is_full = !is_last && rng_.chance(1, 8);
  const Duration takes = is_last && !has_faults() ? Duration{} : scenario_.evaluation;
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
  hosts_.say(pid, cluster::ModelSaved{save.when == core::Save::When::Complete});
  result_.parameters.clear();  // An earlier coordinator may have saved some.
  for (const core::Checkpoint::Shard& shard : checkpoint.shards) {
    const auto values = shard.parameters();
    result_.parameters.insert(result_.parameters.end(), values.begin(), values.end());
  }
}

void Cluster::carry_out(Pid pid, const core::Stop& stop) {
  if (pid == coordinator_pid_) result_.why = stop.why;
  hosts_.say(pid, stop);
  end_process(pid, to_int(stop.exit_code), stop.why);
}

}  // namespace paceline::sim
