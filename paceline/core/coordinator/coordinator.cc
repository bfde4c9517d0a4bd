#include "paceline/core/coordinator/coordinator.h"

#include <algorithm>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/check.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"

// Who comes. Who leaves is in coordinator_leave.cc, the life of a push in coordinator_decide.cc,
// the end in coordinator_finish.cc.
namespace paceline::core {
namespace {

constexpr std::uint64_t kMaxReadsAhead = 1U << 20U;
constexpr std::uint64_t kMaxLocalSteps = 1'000'000;
constexpr std::uint64_t kFirstGuess = 8;  // local steps of scripts, before anything is measured
constexpr Duration kForOthers = std::chrono::seconds(10);
constexpr Duration kRejoin = std::chrono::milliseconds(1500);  // workers, a new coordinator
constexpr std::uint32_t kMaxRefusals = 2;  // of what one worker is sent, without a push between

std::shared_ptr<const CodePlan> plan_of(const CoordinatorOptions& options) {
  if (options.code.empty()) return nullptr;
  PACELINE_CHECK(options.codes != nullptr, "a run with a code has the library of codes");
  auto plan = options.codes->plan({options.code, options.workers, options.seed});
  PACELINE_CHECK(plan.has_value(), to_string(plan.error()));
  return std::move(*plan);
}

// 1: every gradient is pushed, perhaps until a rehearsal says otherwise.
std::uint64_t first_local_steps(const CoordinatorOptions& options) {
  if (options.local_steps > 0) return options.local_steps;
  const std::uint64_t before = options.before   ? options.before->local_steps
                               : options.resume ? options.resume->local_steps
                                                : 1;
  return options.own_steps && before == 1 ? kFirstGuess : before;
}

// With local steps the run's optimizer is the workers', and the servers have the outer one.
RosterOptions roster_of(const CoordinatorOptions& options, std::shared_ptr<const CodePlan> code) {
  RosterOptions roster{.workers = options.workers,
                       .servers = options.servers,
                       .seed = options.seed,
                       .optimizer = options.optimizer,
                       .code = std::move(code),
                       .compression = options.compression,
                       .is_resumed = options.resume != nullptr,
                       .after = first_life(options.term)};
  if (options.resume) roster.start = options.resume->start;
  if (options.before) roster.start = options.before->start;
  if (first_local_steps(options) != 1) {
    roster.local = std::exchange(roster.optimizer, options.outer);
  }
  return roster;
}

// start: as protocol::Join has it.
std::uint64_t first_step(const std::string& start) {
  const auto said = parse_json_or_null(start, kPeerJson);
  const auto step = said.find("step");
  return step != said.end() && step->is_number_unsigned() ? step->get<std::uint64_t>() : 0;
}

}  // namespace

Failure Coordinator::failure_of(NodeId node, FailureCause cause, std::string text) {
  return {.node = node, .cause = cause, .text = std::move(text)};
}

std::string Coordinator::seconds_text(Duration duration) {
  return cat(fixed(to_seconds(duration), 0), " s");
}

Coordinator::Coordinator(CoordinatorOptions options, std::unique_ptr<sync::SyncPolicy> policy)
    : options_(std::move(options)),
      code_(plan_of(options_)),
      policy_(std::move(policy)),
      roster_(roster_of(options_, code_)),
      ledger_(options_.samples),
      log_(options_.servers),
      evaluations_(options_.eval_every_samples),
      local_steps_(first_local_steps(options_)),
      is_chosen_(options_.own_steps || options_.resume || options_.before),
      workers_(options_.workers),
      losses_(options_.workers) {
  PACELINE_CHECK(policy_ != nullptr, "a coordinator has a policy");
  PACELINE_CHECK(options_.batch_sizes.empty() || options_.batch_sizes.size() == options_.workers,
                 "a batch size for each worker");
  if (code_) {
    PACELINE_CHECK(policy_->spec() == "bsp", "a gradient code goes with bsp");
    PACELINE_CHECK(!has_local_steps(), "a gradient code codes gradients, not local steps");
    policy_ = code_->make_policy();
  }
  if (options_.local_steps == 0 && is_chosen_) policy_ = options_.policy_for(local_steps_);
  stats_.workers.resize(options_.workers);
  stats_.samples_budget = options_.samples;
  stats_.local_steps = local_steps_;
  stats_.phase = Phase::Starting;
  left_.servers.resize(options_.servers);
  if (options_.before) begin_after_another(std::move(*options_.before));
  evaluations_.begin_after(first_life(options_.term));  // the evaluator may know earlier numbers
  optimizer_ = options_.saved_optimizer;
  if (!options_.resume) return;
  const Checkpoint& checkpoint = *options_.resume;
  optimizer_ = checkpoint.optimizer;
  stats_.version = checkpoint.version;
  stats_.samples = checkpoint.samples;
  if (options_.term == 0) stats_.samples_before = checkpoint.samples;
  stats_.samples_skipped = checkpoint.samples_skipped;
}

Outputs Coordinator::step(Time now, const Input& input) {
  Outputs outputs;
  step(now, input, outputs);
  return outputs;
}

void Coordinator::step(Time now, const Input& input, Outputs& outputs) {
  out_.swap(outputs);
  now_ = now;
  if (state_ != State::Done) std::visit([this](const auto& what) { on(what); }, input);
  if (last_merge_until_) end_if_merged();
  stats_.now = now_;
  stats_.samples_leased = ledger_.leased_count();
  out_.swap(outputs);
}

RunStats Coordinator::stats_at(Time now) const {
  RunStats stats = stats_;
  stats.now = now;
  for (std::size_t w = 0; w < workers_.size(); ++w) {
    if (workers_[w].waits_since) stats.workers[w].waited += now - *workers_[w].waits_since;
  }
  return stats;
}

void Coordinator::send(NodeId to, protocol::Message message, Payload payload) {
  out_.emplace_back(Send{to, std::move(message), std::move(payload)});
}

void Coordinator::log(Level level, std::string text) {
  out_.emplace_back(Log{level, std::move(text)});
}

// True if `from` is a worker in that life; tells it otherwise.
bool Coordinator::is_current(NodeId from, Incarnation incarnation) {
  if (!is_worker(from)) return false;
  if (roster_.is_current(WorkerId{from.index}, incarnation)) return true;
  if (incarnation != 0) send(from, protocol::Expelled{incarnation, "this life is over"});
  return false;
}

void Coordinator::refuse(NodeId node, const std::string& why) {
  log(Level::Warning, cat("refused ", to_string(node), ": ", why));
  send(node, protocol::Expelled{0, why});
}

void Coordinator::on(const Started&) {
  nobody_since_ = now_;
  reminded_ = now_;
  ticked_ = now_;
  waits_since_ = now_;
  if (options_.term == 0) stats_.started = now_;
  out_.emplace_back(SetTimer{TimerId::Tick, now_ + kTick});
}

// ---- links ----

void Coordinator::on(const PeerUp& up) {
  roster_.connected(up.node, now_);
  if (is_server(up.node) && up.node.index < given_.size()) given_[up.node.index].reset();
}

void Coordinator::on(const PeerDown& down) {
  roster_.disconnected(down.node, now_);
  if (is_worker(down.node)) {
    left_.joins.erase(WorkerId{down.node.index});
    if (workers_[down.node.index].leaves_since) return;
    leave(WorkerId{down.node.index}, failure_of(down.node, FailureCause::Connection, down.why));
    if (!down.refused || ++workers_[down.node.index].refusals < kMaxRefusals) return;
    // It would be sent the same for ever.
    begin_end(ExitCode::Failed,
              cat(to_string(down.node), " cannot read what it is sent: ", down.why));
  } else if (down.node == kEvaluator && roster_.evaluator().in) {
    evaluator_left(failure_of(kEvaluator, FailureCause::Connection, down.why), true);
  } else if (is_server(down.node) && roster_.servers()[down.node.index].life != 0) {
    log(Level::Warning, cat("lost ", to_string(down.node), ": ", down.why, "; waiting up to ",
                            seconds_text(options_.server_grace), " for it"));
  }
}

void Coordinator::on(const ProcessDied& died) {
  Failure failure{.node = died.node,
                  .cause = died.signal != 0 ? FailureCause::Signal : FailureCause::Exit,
                  .signal = died.signal,
                  .exit_code = died.exit_code,
                  .text = died.cause};
  if (is_worker(died.node)) {
    const WorkerId worker{died.node.index};
    if (!died.returns) roster_.ended(worker);
    left_.workers.erase(worker);
    if (workers_[worker.value].leaves_since) {
      leave(worker, std::nullopt, true);
    } else if (roster_.is_in(worker)) {
      leave(worker, failure);
    } else if (died.signal != 0 || died.exit_code != 0) {
      explain_failure(failure);
    }
    start_if_ready();
    end_if_nobody_is_left(failure);
  } else if (died.node == kEvaluator) {
    if (roster_.evaluator().in) return evaluator_left(failure, died.returns);
    explain_failure(failure);
    evaluator_gone_ = !died.returns;
    finish_if_measured();
  } else if (is_server(died.node)) {
    note_failure(failure);
    roster_.heard(died.node, now_);
    if (died.returns) return;  // its replica takes its place
    end_without_server(cat(to_string(died.node), " ended: ", died.cause,
                           "; its part of the parameters is lost with it"));
  }
}

void Coordinator::on(const SlotsAdded& added) {
  PACELINE_CHECK(!code_ && options_.batch_sizes.empty(),
                 "a code counts on the workers it was made for");
  // One of the other hosts keeps the newest checkpoint, in case this one is lost.
  if (options_.checkpoint_every > kForOthers) options_.checkpoint_every = kForOthers;
  options_.workers += added.workers;
  workers_.resize(options_.workers);
  stats_.workers.resize(options_.workers);
  roster_.add_workers(added.workers);
}

// ---- joining ----

void Coordinator::take(NodeId from, const protocol::Register& message) {
  if (!is_server(from) || message.life == 0) return;
  const bool is_new = roster_.servers()[from.index].life != message.life;
  if (!roster_.registered(from.index, message) && state_ != State::Starting) {
    end_without_server(cat(to_string(from), " came back without its part of the parameters"));
    return;
  }
  if (from.index < left_.servers.size()) left_.servers[from.index] = message;
  configure(from.index);
  resend(from.index, log_.missing(from.index, now_));
  if (is_new) welcome_all();
  if (!roster_.all_registered()) return;
  for (const auto& [worker, join] : std::exchange(left_.joins, {})) take(worker_node(worker), join);
}

void Coordinator::take(NodeId from, const protocol::Join& join) {
  if (from.role == Role::Worker && !is_worker(from)) {
    return refuse(from, cat("this run has ", options_.workers, " workers, counted from 0"));
  }
  if (join.life == 0 || (!is_worker(from) && from != kEvaluator)) return;
  const bool is_over = state_ == State::Saving || state_ == State::Measuring;
  if (is_over && is_worker(from)) return;  // it is told when the model is saved
  if (is_worker(from) && is_taking_over() && !roster_.all_registered()) {
    protocol::Join& waiting = left_.joins[WorkerId{from.index}];
    if (join.life != waiting.life || join.attempt > waiting.attempt) waiting = join;
    return;
  }
  const bool is_first = roster_.tensors().empty();
  // The run's model and data are those of its first host. It asks again.
  const bool is_far = is_worker(from) && roster_.is_far(WorkerId{from.index});
  if (is_first && is_far && options_.term == 0) return;
  Status same;
  if (options_.resume && is_worker(from)) {
    same = fits(*options_.resume, join.tensors, join.dataset_size);
  }
  if (same && is_first && is_worker(from)) same = follow_wishes(join);
  if (same) same = roster_.fits(from, join);
  if (!same) return refuse(from, to_string(same.error()));
  stats_.start = roster_.start();
  if (is_first)
    script_ends_at_ = join.max_steps - std::min(join.max_steps, first_step(stats_.start));
  for (std::uint32_t s = 0; s < options_.servers; ++s) configure(s);
  if (from == kEvaluator) {
    Roster::Evaluator& evaluator = roster_.evaluator();
    evaluator_gone_ = false;
    evaluator.attempt = join.attempt;
    evaluator.in = true;
    welcome(from);
    if (state_ == State::Measuring) ask_for_the_last_evaluation();
    return;
  }
  const WorkerId worker{from.index};
  const bool was_in = roster_.is_in(worker);
  const auto [verdict, incarnation] = roster_.admit(worker, join, now_);
  if (verdict == Roster::Verdict::Stale) return;
  if (verdict == Roster::Verdict::Replaced) {
    return refuse(from, cat("another process took the place of ", to_string(from)));
  }
  if (verdict == Roster::Verdict::Admitted) {
    if (was_in) {
      note_failure(failure_of(from, FailureCause::Connection, "it came back before it was missed"));
      depart(worker, false, true);
    }
    workers_[worker.value].next_step = 0;
    workers_[worker.value].reads_ahead = std::min(join.reads_ahead, kMaxReadsAhead);
    workers_[worker.value].pushed = 0;
    workers_[worker.value].made = {};
    workers_[worker.value].was_idle = true;
    // A script that has only lost its coordinator has a newer optimizer than the checkpoint.
    const bool is_newer = join.has_trained && options_.saved_optimizer;
    if (is_newer) workers_[worker.value].knows_optimizer = incarnation;
    const bool goes_on = keep_life(worker, join.in_flight);
    log(Level::Info, cat(to_string(from), " is in (life ", roster_.incarnation(worker), ")",
                         goes_on ? ", and goes on with its steps" : ""));
  }
  if (is_first) {
    welcome_all();
  } else {
    roster_.choose_initialiser();
    welcome(from);
  }
  if (is_taking_over()) start_if_ready();
}

// A script may say how it wants to train. Nobody has been told anything yet.
Status Coordinator::follow_wishes(const protocol::Join& join) {
  const std::uint64_t steps = join.local_steps.value_or(options_.local_steps);
  if (join.policy.empty() && steps == options_.local_steps) return {};
  if (!options_.own_steps || code_) {
    return fail(Code::InvalidArgument, "this run trains as its configuration says");
  }
  if (steps > kMaxLocalSteps) {
    return fail(Code::InvalidArgument, cat("there are at most ", kMaxLocalSteps, " local steps"));
  }
  if (!join.policy.empty()) {
    if (const auto made = sync::make_policy(join.policy, steps); !made) return fail(made.error());
    options_.policy_for = [policy = join.policy](std::uint64_t local_steps) {
      return std::move(*sync::make_policy(policy, local_steps));
    };
  }
  options_.local_steps = steps;
  local_steps_ = stats_.local_steps = first_local_steps(options_);
  policy_ = options_.policy_for(local_steps_);
  stats_.policy = join.policy;
  if (has_local_steps()) {
    roster_.use_optimizers(options_.outer, options_.optimizer);
  } else {
    roster_.use_optimizers(options_.optimizer, std::nullopt);
  }
  return {};
}

void Coordinator::welcome(NodeId node) {
  auto message = roster_.welcome(node);
  if (!message) return;
  const Incarnation life = message->incarnation;
  send(node, std::move(*message));
  if (!is_worker(node) || !has_local_steps() || !optimizer_) return;
  if (std::exchange(workers_[node.index].knows_optimizer, life) == life) return;
  send(node, protocol::OptimizerState{life, 0}, optimizer_);
}

// It is known where every server is, or what the model is: that was missing until now.
void Coordinator::welcome_all() {
  roster_.choose_initialiser();
  for (const WorkerId worker : roster_.members()) welcome(worker_node(worker));
  if (roster_.evaluator().in) welcome(kEvaluator);
}

void Coordinator::configure(std::uint32_t server) {
  const auto message = roster_.configure(server);
  if (!message) return;
  send(server_node(server), *message);
  if (options_.resume) give_back(server, *message);
}

void Coordinator::take(NodeId from, const protocol::Initialised&) {
  if (!is_server(from)) return;
  const Roster::Server& server = roster_.servers()[from.index];
  if (server.initialised && !server.changes_rule) return;
  roster_.initialised(from.index);
  start_if_ready();
}

void Coordinator::take(NodeId from, const protocol::Ready& ready) {
  if (!is_current(from, ready.incarnation)) return;
  const WorkerId worker{from.index};
  if (roster_.is_ready(worker)) return;
  roster_.ready(worker);
  left_.workers.erase(worker);
  if (state_ == State::Starting) return start_if_ready();
  if (state_ != State::Training) return;
  if (workers_[worker.value].place == Place::Away) --away_;
  workers_[worker.value].place = Place::Held;
  feed(sync::Joined{worker});
}

void Coordinator::take(NodeId from, const protocol::Ask& ask) {
  if (!is_current(from, ask.incarnation)) return;
  WorkerState& worker = workers_[from.index];
  if (!roster_.is_ready(WorkerId{from.index})) return take(from, protocol::Ready{ask.incarnation});
  if (state_ == State::Starting) return;
  const WorkerId id{from.index};
  if (has_streams() && (worker.place == Place::Released || worker.next)) {
    note_local_steps(id, ask.step, ask.local_steps, ask.samples, {});
    keep_busy(id);
    if (worker.place == Place::Released && worker.next) send_samples(id, worker.lease);
    send_samples(id);
  } else if (worker.place == Place::Released && worker.lease.step == ask.step) {
    send_lease(id);
  }
  if (worker.place != Place::Cancelled) return;
  if (ask.step < worker.next_step) {  // it has not heard
    send(from, protocol::Dropped{{{from.index}, ask.incarnation, worker.next_step - 1}, true});
  } else if (state_ == State::Training) {
    worker.place = Place::Held;
    feed(sync::Joined{WorkerId{from.index}});
  }
}

// ---- the start ----

void Coordinator::start_if_ready() {
  if (state_ != State::Starting || !roster_.all_initialised()) return;
  if (!left_.workers.empty() && now_ - waits_since_ < kRejoin) return;  // their steps may count
  const std::uint32_t ready = roster_.ready_count();
  const bool enough = options_.start_workers != 0 && ready >= options_.start_workers;
  if (enough || (roster_.awaited_count() == 0 && ready > 0)) start();
}

void Coordinator::start() {
  if (!left_.servers.empty() && !take_over()) return;
  if (options_.local_steps == 0 && !is_chosen_) return rehearse();
  state_ = State::Training;
  stats_.phase = Phase::Training;
  stats_.parameter_count = roster_.parameter_count();
  stats_.training = true;
  if (options_.term == 0) stats_.started = stats_.last_applied = now_;
  const bool has_new_servers = log_.last() == 0;  // they have carried out nothing
  (has_new_servers ? stats_.again.server : stats_.again.coordinator) +=
      left_.leased - std::min(left_.leased, ledger_.leased_count()) +
      std::max(left_.samples, stats_.samples) - stats_.samples;
  recorded_ = now_;
  stuck_since_ = now_;
  if (options_.samples == 0 && ledger_.samples() == 0) extend_ledger();
  go_on_from_checkpoint();
  if (has_new_servers && options_.term > 0) {
    log(Level::Warning, cat("the run goes on after ", stats_.samples, unit(), ". ",
                            stats_.again.server, " are trained again since the servers are new"));
  }
  checkpointed_ = {now_, stats_.samples};
  epochs_ = stats_.samples / std::max<std::uint64_t>(roster_.dataset_size(), 1);
  log(Level::Info,
      cat("training begins: ", roster_.ready_count(), " workers, ", options_.servers, " servers, ",
          roster_.parameter_count(), " parameters, ", ledger_.samples(), unit()));
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    if (roster_.is_ready(WorkerId{w})) workers_[w].place = Place::Held;
  }
  window_ = {.since = now_};
  plan_kept_samples();
  if (resumed_) feed(sync::Resumed{*std::exchange(resumed_, std::nullopt)});
  if (adapts_local_steps()) feed(sync::Planned{local_steps_});
  const std::optional<StopRequested> stop = stops_later_;
  const bool has_kept_steps = has_local_steps() && ledger_.leased_count() > 0;
  if (stop && !has_kept_steps) return begin_end(stop->exit_code, stop->why);
  if (options_.stop_at_target && stats_.target_reached) {  // with the coordinator before
    return begin_end(ExitCode::Ok, "the target accuracy is reached");
  }
  // By id: the batches of the first superstep go out in rank order too.
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    if (workers_[w].place == Place::Held) feed(sync::Joined{WorkerId{w}});
  }
  count_postponed();
  if (stop && state_ == State::Training) begin_last_merge(*stop);
}

void Coordinator::watch_the_start() {
  for (std::uint32_t s = 0; s < options_.servers; ++s) configure(s);
  if (const auto initialiser = roster_.choose_initialiser()) welcome(worker_node(*initialiser));
  start_if_ready();
  if (state_ != State::Starting) return;
  const Duration waited = now_ - waits_since_;
  if (remind()) {
    log(Level::Warning,
        cat("still waiting for ", roster_.missing(), " after ", seconds_text(waited), " (up to ",
            seconds_text(options_.start_deadline), ")"));
  }
  // After another coordinator the workers are there already, or are being started again.
  // With local steps no bit depends on who is there.
  const bool is_first = options_.term == 0;
  const Duration rejoin = has_local_steps() ? kRejoin : options_.silence;
  if (waited < (is_first ? options_.start_deadline : rejoin)) return;
  if (!roster_.all_initialised() || (roster_.ready_count() == 0 && !stops_later_)) {
    if (waited < options_.start_deadline) return;
    return end(ExitCode::Failed,
               cat("not all were there after ", seconds_text(options_.start_deadline), ": ",
                   roster_.missing(), " missing; see logs/ of the run"));
  }
  for (std::uint32_t w = 0; w < workers_.size() && is_first; ++w) {
    if (options_.start_workers != 0 || !roster_.is_awaited(WorkerId{w})) continue;
    note_failure(failure_of(worker_node({w}), FailureCause::Late,
                            cat("was not there after ", seconds_text(waited))));
  }
  start();
  if (state_ == State::Starting)
    end(ExitCode::Failed, "the servers do not agree on where the run stands");
}

// ---- the end, and messages ----

void Coordinator::on(const Minority& minority) {
  const bool was_minority = std::exchange(is_minority_, minority.is_minority && !stops_later_);
  if (!was_minority || is_minority_ || state_ != State::Training) return;
  count_postponed();
  for (std::uint32_t w = 0; w < workers_.size() && has_streams(); ++w) {
    workers_[w].was_idle = true;
    if (workers_[w].place != Place::Released && !workers_[w].next) continue;
    lease_for_reading(WorkerId{w});
    keep_busy(WorkerId{w});
    send_samples(WorkerId{w});
  }
}

void Coordinator::on(const StopRequested& stop) {
  on(Minority{false});  // the last steps are saved too
  const bool is_saving = state_ == State::Saving || (state_ == State::Measuring && writing_ > 0);
  const bool is_merging = state_ == State::Training && last_merge_until_;
  const ExitCode first = is_saving    ? end_code_
                         : is_merging ? stops_later_->exit_code
                                      : ExitCode::Ok;
  const bool is_in_a_hurry =
      first == ExitCode::Interrupted && stop.exit_code == ExitCode::Interrupted;
  if (is_in_a_hurry) return end(ExitCode::Interrupted, "Ctrl+C once more: the model is not saved");
  if (state_ == State::Measuring) {
    if (!stops_later_) stops_later_ = stop;
    return finish_if_measured();
  }
  const bool takes_over = state_ < State::Training && options_.term > 0;
  const bool is_complete = state_ == State::Saving && end_code_ == ExitCode::Ok;
  if (takes_over || is_complete) {  // the model comes first
    stops_later_ = stop;
    return;
  }
  if (state_ == State::Training && has_local_steps()) return begin_last_merge(stop);
  begin_end(stop.exit_code, stop.why);
}

void Coordinator::on(const Received& received) {
  roster_.heard(received.from, now_);
  std::visit(
      [&](const auto& message) {
        if constexpr (requires { take(received.from, message, received.payload); }) {
          take(received.from, message, received.payload);
        } else if constexpr (requires { take(received.from, message); }) {
          take(received.from, message);
        }
      },
      received.message);
}

}  // namespace paceline::core
