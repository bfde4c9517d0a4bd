#include "paceline/parameter_server/coordinator/coordinator.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/memory_limit.h"
#include "paceline/core/verdict.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kCoordinatorTick = std::chrono::milliseconds(250);
constexpr const char* kBadGradients =
    "it kept sending corrupt gradients; check the GPU and the memory of its machine";
constexpr const char* kUnreadable =
    "its messages cannot be read; install the same build of Paceline on all machines";

// Empty: the run is complete, or somebody has stopped it.
std::string why_it_failed(const core::Stop& stop) {
  return is_failure(stop.exit_code) ? stop.why : "";
}

// The earlier checkpoints stay.
core::Stop divergence_stop(const std::string& problem) {
  return {ExitCode::Failed, cat(problem, ". Lower the learning rate")};
}

}  // namespace

Coordinator::Coordinator(CoordinatorOptions options, std::unique_ptr<sync::SyncPolicy> policy)
    : run_(std::move(options), std::move(policy)) {
  run_.metrics.resize(run_.roster.slots());
  if (run_.strategy.splits_data()) run_.stats.batches_per_step = run_.options.data_partitions;
  startup_.emplace(run_);
}

core::Outputs Coordinator::step(Time now, const core::Input& input, core::Outputs outputs) {
  run_.out.begin(now, outputs);
  if (const auto* resumed = std::get_if<core::Resumed>(&input)) {
    run_.out.take(*resumed);
    return outputs;
  }
  if (moves_since_) {
    advance_move(input);
  } else {
    if (!is_finished_) std::visit([this](const auto& what) { on(what); }, input);
    if (!moves_since_) advance();
  }
  run_.stats.now = run_.out.real_time();
  if (const Ledger* const ledger = training_ ? &training_->ledger() : nullptr)
    run_.stats.samples.leased = ledger->in_units(ledger->leased_count());
  return outputs;
}

void Coordinator::on(const core::Received& received) {
  const NodeId from = received.from;
  const Payload& payload = received.payload;
  const bool is_server = from.role == Role::Server && run_.roster.has(from);
  const bool is_worker = from.role == Role::Worker;
  const WorkerId worker{from.index};
  // Its host is lost, or the news of it has not come yet. The worker repeats its Join.
  if (is_worker && !run_.roster.machines().is_present(worker)) return;
  if (is_server) {
    const auto* registration = std::get_if<protocol::Register>(&received.message);
    if (registration ? !is_ours(from.index, *registration)
                     : run_.roster.servers()[from.index].is_foreign)
      return;
    // A repetition may come late. Only the first one on a link shows a server that is behind.
    const Roster::Server& known = run_.roster.servers()[from.index];
    if (registration && !known.is_foreign && known.has_spoken &&
        registration->process_id == known.process_id &&
        registration->decided < run_.log.done(from.index))
      return;
  }
  run_.roster.heard(from, run_.out.now());
  const auto route = [&](const auto& message) {
    if constexpr (requires { from_server(from.index, message); }) {
      if (is_server) from_server(from.index, message);
    } else if constexpr (requires { from_server(from.index, message, payload); }) {
      if (is_server) from_server(from.index, message, payload);
    } else if constexpr (requires { from_worker(worker, message); }) {
      if (is_worker) return from_worker(worker, message);
    } else if constexpr (requires { from_worker(worker, message, payload); }) {
      if (is_worker) return from_worker(worker, message, payload);
    }
    if constexpr (requires { from_node(from, message); }) from_node(from, message);
    if constexpr (requires { from_node(from, message, payload); })
      from_node(from, message, payload);
  };
  std::visit(route, received.message);
}

// ---- from stage to stage ----

void Coordinator::on(const core::Started&) {
  if (run_.options.history.resume && run_.stats.start.empty()) {
    run_.stats.start = core::without_reasons(run_.options.history.resume->start);
  }
  run_.detector.start();
  startup_->start();
  if (run_.options.history.restores) {
    restore_.emplace(Restore::Parts{run_.options, run_.out, run_.roster.machines(), run_.detector,
                                    run_.stats.checkpoints});
  }
  run_.out.emit(core::SetTimer{core::TimerId::Tick, run_.out.now() + kCoordinatorTick});
}

void Coordinator::try_start() {
  if (restore_) return advance_restore();
  if (startup_ && !is_finished_) follow(startup_->advance());
}

void Coordinator::advance_restore() {
  if (is_finished_ || !restore_->advance()) return;
  run_.options.history.resume = restore_->model();
  restore_.reset();
  run_.metrics.begin_at(run_.options.history.resume.get());
  startup_->start();
  // The restore has waited for the trusted workers. The start must not wait for the absent again.
  std::vector<WorkerId> absent = run_.roster.machines().present_workers();
  std::erase_if(absent, [&](WorkerId id) { return !run_.roster.machines().is_trusted(id); });
  if (std::erase_if(absent, [&](WorkerId id) { return recovery()->has_deferred(id); }) > 0) {
    for (const WorkerId worker : absent) run_.roster.await(worker, false);
  }
  admit_deferred();
  end_if_no_worker_is_left();
}

// The workers of this host come first, because the others wait for the model that they define.
void Coordinator::admit_deferred() {
  if (!recovery() || restore_ || is_finished_) return;
  const std::map<WorkerId, protocol::Join> deferred = recovery()->take_deferred();
  for (const bool is_remote : {false, true}) {
    for (const auto& [worker, join] : deferred) {
      if (run_.roster.is_remote(worker) == is_remote && !is_finished_) from_worker(worker, join);
    }
  }
}

void Coordinator::follow(Startup::Outcome outcome) {
  if (const core::Stop* stop = std::get_if<core::Stop>(&outcome)) return finish(*stop);
  RunState* const state = std::get_if<RunState>(&outcome);
  if (state == nullptr) return;
  startup_.reset();
  run_.options.history.resume = nullptr;  // The servers have it now.
  run_.options.initial_model = nullptr;
  training_.emplace(run_, std::move(*state));
  if (run_.strategy.group())
    code_watch_.emplace(run_.options, run_.out, run_.roster, run_.strategy, stats().version);
  training_->start(requested_);
}

void Coordinator::end(core::Stop reason) {
  if (training_) return training_->end(std::move(reason));
  finish(reason);
}

void Coordinator::on(const core::StopRequested& request) {
  if (request.stays) return begin_move();  // The run stays, and only its servers change.
  const core::Stop stop{request.exit_code, request.why};
  if (shutdown_) return shutdown_->request(stop);
  requested_ = stop;
  // The servers of an earlier coordinator have a model, which must be saved first.
  if (training_ || run_.options.history.term == 0) end(stop);
}

void Coordinator::advance() {
  if (is_finished_ || !training_) return;
  follow_quarantine();
  if (!shutdown_ && training_->ending()) {
    const core::Stop reason = *training_->ending();
    run_.stats.phase = core::Phase::Finishing;
    run_.stats.failure = why_it_failed(reason);
    run_.metrics.record(run_.log.repeated());
    shutdown_.emplace(run_, training_->publisher(), reason, requested_);
    shutdown_->collect();
    run_.out.log(core::Level::Info, cat("training ends: ", reason.why));
  }
  if (run_.checkpointer.take_deferred()) training_->publisher().checkpoint();
  if (!shutdown_) return;
  if (const std::optional<core::Stop> outcome = shutdown_->outcome()) finish(*outcome);
}

// This loops, because a worker that leaves or joins may complete an update. That update may expel
// or free another worker.
void Coordinator::follow_quarantine() {
  Quarantine& quarantine = training_->quarantine();
  while (!training_->ending()) {
    const auto is_free = [&](const auto& each) { return !quarantine.holds_back(each.first); };
    if (const std::vector<WorkerId> expelled = quarantine.take_expelled(); !expelled.empty()) {
      for (const WorkerId worker : expelled) expel(worker);
    } else if (const auto free = std::ranges::find_if(held_back_, is_free);
               free != held_back_.end()) {
      const auto entry = held_back_.extract(free);
      from_worker(entry.key(), protocol::Ready{entry.mapped()});
    } else {
      return;
    }
  }
}

// A worker that is removed for good learns that when it joins again.
void Coordinator::expel(WorkerId worker) {
  if (!run_.roster.is_in(worker)) return;
  run_.out.send(worker_node(worker),
                protocol::Expelled{run_.roster.incarnation(worker), "its push was left out", true});
  held_back_.erase(worker);
  if (training_->quarantine().is_removed(worker)) {
    run_.failures.note(
        core::failure_of(worker_node(worker), core::FailureCause::Outlier, kBadGradients));
  }
  remove(worker, std::nullopt);
}

void Coordinator::finish(const core::Stop& stop) {
  if (std::exchange(is_finished_, true)) return;
  run_.best.flush();
  if (training_ && !shutdown_) run_.metrics.record(run_.log.repeated());
  if (stop.successor != core::Successor::None) {
    run_.out.log(stop.exit_code == ExitCode::Ok ? core::Level::Info : core::Level::Warning,
                 stop.why);
    return run_.out.emit(stop);
  }
  // No training has followed the restore. The model may exist only in this process.
  if (const auto& model = run_.options.history.resume; model && run_.options.history.restores) {
    run_.stats.model.saved = model->version;
    core::Save save{core::Save::When::Stopped, *model};
    core::record_reasons(stats(), save.checkpoint);
    run_.out.emit(std::move(save));
  }
  run_.stats.phase = core::Phase::Done;
  run_.stats.failure = why_it_failed(stop);
  const auto tell = [&](NodeId node) {
    if (run_.roster.is_up(node)) run_.out.send(node, protocol::Finish{stop.exit_code, stop.why});
  };
  for (std::uint32_t w = 0; w < run_.roster.slots(); ++w) tell(worker_node({w}));
  tell(kEvaluator);
  for (std::uint32_t s = 0; s < run_.options.servers; ++s) tell(server_node(s));
  run_.out.log(stop.exit_code == ExitCode::Ok ? core::Level::Info : core::Level::Error,
               cat("the run ends: ", stop.why));
  run_.out.emit(stop);
}

// ---- links and processes ----

void Coordinator::on(const core::PeerUp& up) {
  run_.roster.connected(up.node, run_.out.now());
  if (up.node.role == Role::Server && run_.roster.has(up.node))
    run_.admission.server_linked(up.node.index);
}

void Coordinator::on(const core::PeerDown& down) {
  if (!run_.roster.has(down.node)) return;
  run_.roster.disconnected(down.node, run_.out.now());
  const core::Failure failure =
      core::failure_of(down.node, core::FailureCause::Connection, down.why);
  if (down.node.role == Role::Worker) {
    const WorkerId worker{down.node.index};
    if (recovery()) recovery()->forget_deferred(worker);
    if (training_ && training_->is_leaving(worker)) return;
    remove(worker, failure);
    if (!down.refused || !run_.detector.refused_again(worker)) return;
    // The worker would be sent the same message for ever. One of another host is refused instead.
    if (run_.roster.is_remote(worker)) return;
    end({ExitCode::Failed, cat(to_string(down.node), " cannot read what it is sent: ", down.why)});
  } else if (down.node == kEvaluator) {
    if (run_.roster.evaluator().in) remove_evaluator(failure, true);
  } else if (run_.roster.servers()[down.node.index].process_id != 0) {
    // Only the link may be broken. The agent tells the user of a real loss.
    run_.out.log(core::Level::Info,
                 cat("lost ", to_string(down.node), ": ", down.why, "; waiting up to ",
                     seconds_text(run_.options.timeouts.server), " for it"));
  }
}

void Coordinator::on(const core::ProcessDied& died) {
  if (!run_.roster.has(died.node)) return;
  const core::Failure failure = core::failure_of(died);
  if (died.node.role == Role::Worker) return worker_died({died.node.index}, died);
  if (died.node == kEvaluator) {
    if (run_.roster.evaluator().in) return remove_evaluator(failure, died.returns);
    run_.failures.explain(failure);
    run_.roster.evaluator().is_gone = !died.returns;
    return;
  }
  run_.failures.note(failure);
  run_.roster.heard(died.node, run_.out.now());
  lose_server(cat(to_string(died.node), " ended: ", died.cause,
                  "; its part of the parameters is lost with it"),
              core::Successor::None);
}

void Coordinator::worker_died(WorkerId worker, const core::ProcessDied& died) {
  const core::Failure failure = core::failure_of(died);
  core::lower_memory_limit(run_.stats, run_.out, died);
  if (!died.returns) run_.roster.ended(worker);
  if (!died.returns && startup_) startup_->quorum().ended(worker);
  run_.data_set.forget(worker);
  if (restore_) restore_->forget(worker);
  if (recovery()) recovery()->stop_awaiting(worker);
  if (training_ && training_->is_leaving(worker)) {
    remove(worker, std::nullopt);
  } else if (run_.roster.is_in(worker)) {
    remove(worker, failure);
  } else if (died.signal != 0 || died.exit_code != 0) {
    run_.failures.explain(failure);
  }
  last_death_ = failure;
  try_start();
  end_if_no_worker_is_left();
}

// A run that restores its model first finishes that, so that it can save the model.
void Coordinator::end_if_no_worker_is_left() {
  if (!last_death_ || restore_) return;
  // A leader without workers of its own has got the servers from a machine that may come back.
  const auto is_idle_leader = [](const core::Machine& each) {
    return each.is_local && each.workers == 0;
  };
  const bool may_wait = training_
                            ? run_.roster.machines().may_regain_workers()
                            : run_.options.history.restores &&
                                  std::ranges::any_of(run_.roster.machines().all(), is_idle_leader);
  if (!run_.roster.all_ended() || may_wait) return;
  // A leader that leaves has no workers either, and a worker of another host may be restarting.
  const auto lives = [&](WorkerId id) { return !run_.roster.has_ended(id); };
  if (run_.options.history.restores &&
      std::ranges::any_of(run_.roster.machines().present_workers(), lives))
    return;
  const core::Failure* const known = run_.failures.last_of_a_worker();
  const core::Failure& named = known != nullptr ? *known : *last_death_;
  end({run_.failures.exit_code(),
       cat("no worker is left; ", to_string(named.node), ": ", named.text)});
}

void Coordinator::on(const core::MachinesChanged& changed) {
  const core::Machines::Change change = run_.roster.update(changed.machines);
  run_.metrics.resize(run_.roster.slots());
  if (training_) training_->resize(run_.roster.slots());
  if (startup_) startup_->machines_changed(change);
  run_.roster.settle({.gone = change.gone});  // The run must not begin to wait for one of them.
  for (const WorkerId worker : change.gone) {
    const NodeId node = worker_node(worker);
    held_back_.erase(worker);
    run_.data_set.forget(worker);
    if (restore_) restore_->forget(worker);
    if (training_ && training_->is_leaving(worker)) remove(worker, std::nullopt);
    remove(worker,
           core::failure_of(node, core::FailureCause::Connection, "the run has lost its machine"));
    run_.roster.disconnected(node, run_.out.now());
    run_.out.emit(core::Disconnect{node});
  }
  run_.roster.settle({.come = change.come});
  for (const WorkerId worker : change.fresh) {
    run_.detector.forgive(worker);
    run_.stats.workers[worker.value].limit = 0;
    if (training_) training_->quarantine().forget(worker);
  }
  try_start();
}

// failure: null if the worker leaves in order.
void Coordinator::remove(WorkerId worker, std::optional<core::Failure> failure) {
  if (!run_.roster.leave(worker, run_.out.now())) return;
  if (failure) run_.failures.note(*failure);
  if (training_) return training_->leave(worker, failure ? Departure::Lost : Departure::Orderly);
  startup_->left(worker);
  run_.admission.welcome_initialiser();
  try_start();
}

void Coordinator::remove_evaluator(core::Failure failure, bool returns) {
  run_.roster.evaluator().in = false;
  run_.roster.evaluator().is_gone = !returns;
  run_.evaluations.forget();
  run_.failures.note(std::move(failure));
  if (shutdown_) shutdown_->evaluator_left();
}

// Once the last model is collected, only its evaluation needs the servers.
void Coordinator::lose_server(const std::string& why, core::Successor successor) {
  if (!shutdown_ || !shutdown_->has_model()) {
    return finish({.exit_code = ExitCode::Failed, .why = why, .successor = successor});
  }
  run_.roster.evaluator().is_gone = true;
}

// ---- time ----

void Coordinator::on(const core::TimerFired& fired) {
  if (fired.id == core::TimerId::Tick) tick();
  if (fired.id == core::TimerId::Wake && training_) training_->take_over_from_late_workers();
  if (fired.id == core::TimerId::Update && training_) training_->decide_waiting_pushes();
}

void Coordinator::tick() {
  run_.out.emit(core::SetTimer{core::TimerId::Tick, run_.out.now() + kCoordinatorTick});
  if (run_.detector.tick() && run_.roster.evaluator().in) {
    for (const protocol::Evaluate& question : run_.evaluations.open())
      run_.out.send(kEvaluator, question);
  }
  if (const auto server = run_.detector.lost_server(run_.stats.server_silence)) {
    const NodeId node = server_node(*server);
    if (!stats().model.saved)
      run_.failures.note(core::failure_of(node, core::FailureCause::Silence, "was silent"));
    lose_server(cat(to_string(node), " has been silent for ",
                    seconds_text(stats().server_silence[*server]),
                    "; its part of the parameters is lost with it"));
    if (is_finished_) return;
  }
  for (std::uint32_t s = 0; s < run_.options.servers; ++s) {
    const Roster::Server& server = run_.roster.servers()[s];
    if (server.process_id != 0 && server.up) run_.log.send_overdue(s);
  }
  remove_silent();
  run_.scripts.tick();
  admit_deferred();
  await_data_set();
  if (is_finished_) return;
  if (training_) {
    training_->tick();
  } else if (restore_) {
    advance_restore();
  } else {
    follow(startup_->tick(requested_));
  }
  watch_partitions();
  if (code_watch_ && !training_->ending()) {
    if (const auto stop = code_watch_->tick(training_->expects_push(), stats().version))
      regroup(*stop);
  }
  advance();
  if (is_finished_) return;
  if (training_ && !shutdown_ && run_.metrics.is_record_due())
    run_.metrics.record(run_.log.repeated());
}

// The scripts cannot join before they know the set, so their time to start begins after this wait.
void Coordinator::await_data_set() {
  if (const std::optional<core::Stop> stop = run_.data_set.tick()) return end(*stop);
  if (startup_ && run_.data_set.is_waiting()) startup_->extend(kCoordinatorTick);
}

// The next coordinator does not know the strikes. It would wait for a banned main worker again, and
// regroup forever.
void Coordinator::regroup(const core::Stop& stop) {
  const WorkerId main = run_.roster.machines().main();
  if (training_->expects_push() || !training_->quarantine().holds_back(main)) return finish(stop);
  end({ExitCode::Failed,
       cat("the gradient code needs ", name_of(stats(), main),
           ", and its gradients are corrupt; resume the run on another machine")});
}

void Coordinator::watch_partitions() {
  if (is_finished_ ||
      (training_ ? training_->ending().has_value() : !startup_->awaits_partitions()))
    return;
  if (const std::optional<core::Stop> stop = partitions_.tick()) return end(*stop);
  if (!run_.checkpointer.is_idle() || !partitions_.take_save_request() || !training_) return;
  run_.out.log(core::Level::Warning, "the run saves a checkpoint before it waits");
  training_->publisher().request_checkpoint();
}

void Coordinator::remove_silent() {
  const auto [workers, limit] = run_.detector.silent_workers(
      [&](std::span<const WorkerId> silent) { return training_ && training_->waits_for(silent); });
  for (const WorkerId worker : workers) {
    if (training_ && training_->is_leaving(worker)) continue;  // Training will dismiss it.
    remove(worker, core::failure_of(worker_node(worker), core::FailureCause::Silence,
                                    cat("was silent for ", seconds_text(limit))));
    run_.out.emit(core::Disconnect{worker_node(worker)});
  }
  if (!run_.detector.is_evaluator_silent()) return;
  run_.out.emit(core::Disconnect{kEvaluator});
  remove_evaluator(core::failure_of(kEvaluator, core::FailureCause::Silence, "was silent"), true);
}

// ---- checkpoints ----

void Coordinator::on(const core::Saved& saved) {
  if (saved.is_best) return run_.best.written(saved);
  if (saved.has_diverged) return finish(divergence_stop(saved.problem));
  run_.checkpointer.written(saved, !shutdown_ || !shutdown_->has_model());
}

// If a checkpoint is on its way already, whoever waits will ask again.
void Coordinator::on(const core::SaveNow&) {
  if (training_ && !shutdown_ && run_.checkpointer.is_idle())
    training_->publisher().request_checkpoint();
}

// The run goes on from this checkpoint with other servers. The agent asks again if it is too early.
void Coordinator::begin_move() {
  if (!training_ || training_->ending() || !run_.checkpointer.is_idle()) return;
  training_->publisher().checkpoint();
  moves_since_ = run_.out.now();
}

// A later update would be lost, so the coordinator reads only the parts of the checkpoint. If one
// of them does not come, its successor goes on with the present servers.
void Coordinator::advance_move(const core::Input& input) {
  const auto stay = [&](const std::string& why) {
    finish({.why = cat("the parameters stay where they are: ", why),
            .successor = core::Successor::Coordinator});
  };
  if (is_finished_) return;
  if (const auto* received = std::get_if<core::Received>(&input)) {
    if (std::holds_alternative<protocol::ShardState>(received->message)) on(*received);
    // The checkpoint may wait behind an earlier update that lacks its norm.
    if (std::holds_alternative<protocol::ShardNorms>(received->message)) on(*received);
  } else if (const auto* saved = std::get_if<core::Saved>(&input)) {
    if (saved->is_best || saved->has_diverged) return on(*saved);
    if (!saved->problem.empty()) return stay(saved->problem);
    on(*saved);
    finish(
        {.why = "the parameters move to other servers", .successor = core::Successor::Generation});
  } else if (const auto* down = std::get_if<core::PeerDown>(&input)) {
    if (down->node.role == Role::Server && run_.checkpointer.missing_server()) stay(down->why);
  } else if (std::holds_alternative<core::TimerFired>(input)) {
    run_.out.emit(core::SetTimer{core::TimerId::Tick, run_.out.now() + kCoordinatorTick});
    const Duration limit = run_.options.timeouts.silence + run_.roster.transfer_time();
    if (run_.checkpointer.missing_server() && run_.out.now() - *moves_since_ > limit)
      stay("a server has not sent its part");
  }
}

// ---- messages of servers ----

// A host that was cut off may still have a server of an earlier generation. A server of this
// generation counts once it has promised to obey no earlier coordinator.
bool Coordinator::is_ours(std::uint32_t server, const protocol::Register& message) {
  const core::RunHistory& history = run_.options.history;
  if (message.generation == history.generation && message.term == history.term) return true;
  run_.roster.distrust(server);
  if (message.generation == history.generation) {
    run_.out.send(server_node(server), protocol::Lead{history.generation, history.term});
  } else {
    run_.out.emit(core::Disconnect{server_node(server)});
    run_.roster.disconnected(server_node(server), run_.out.now());
  }
  return false;
}

void Coordinator::from_server(std::uint32_t server, const protocol::Register& message) {
  if (message.process_id == 0) return;
  const std::string name = to_string(server_node(server));
  const bool is_new = run_.roster.servers()[server].process_id != message.process_id;
  const bool has_decisions = !recovery();
  if (!run_.roster.registered(server, message) &&
      (has_decisions || run_.options.history.term > 0)) {
    return lose_server(cat(name, " came back without its part of the parameters"));
  }
  if (has_decisions &&
      (message.decided < run_.log.done(server) || message.decided > run_.log.last())) {
    return lose_server(cat(name, " came back at decision ", message.decided,
                           ", but it had acknowledged decision ", run_.log.done(server)));
  }
  if (startup_) {
    if (const std::optional<core::Stop> stop = startup_->take(server, message))
      return finish(*stop);
  }
  run_.admission.configure(server);
  run_.log.send_missing(server);
  if (is_new) run_.admission.welcome_all();
  admit_deferred();
}

void Coordinator::from_server(std::uint32_t server, const protocol::Initialised&) {
  if (run_.roster.initialised(server)) try_start();
}

void Coordinator::from_server(std::uint32_t server, const protocol::Held& held) {
  run_.log.done(server, held.decided, held.repeated);
  if (!training_) return recovery()->take(server, held);
  if (training_->take(server, held)) run_.detector.forgive(held.push.worker);
}

// The strike ends the worker's incarnation, so the reports of other servers do not count again.
void Coordinator::from_server(std::uint32_t, const protocol::PushCorrupt& corrupt) {
  const PushId& push = corrupt.push;
  if (training_ && !training_->ending() && run_.roster.is_current(push.worker, push.incarnation))
    training_->quarantine().reject(push.worker, corrupt.why);
}

void Coordinator::from_server(std::uint32_t, const protocol::Decide& decide) {
  if (recovery()) recovery()->take(decide);
}

void Coordinator::from_server(std::uint32_t server, const protocol::Decided& decided) {
  run_.log.done(server, decided.number, decided.repeated);
}

void Coordinator::from_server(std::uint32_t server, const protocol::ShardNorms& norms) {
  run_.log.take(server, norms);
}

void Coordinator::from_server(std::uint32_t server, const protocol::Pong& pong) {
  run_.admission.server_answered(server, pong.number);
  if (run_.checkpointer.abandon_if_lost(server) && shutdown_) shutdown_->collect();
}

void Coordinator::from_server(std::uint32_t server, const protocol::ShardState& head,
                              const Payload& payload) {
  std::optional<core::Checkpoint> checkpoint = run_.checkpointer.take(server, head, payload);
  if (!checkpoint) return;
  if (!shutdown_) return run_.checkpointer.write(core::Save::When::Running, std::move(*checkpoint));
  if (const Status finite = core::check_finite(*checkpoint); !finite)
    return finish(divergence_stop(to_string(finite.error())));
  shutdown_->save(std::move(*checkpoint));
}

// ---- messages of workers ----

// False: that incarnation is over, and the worker is told so.
bool Coordinator::is_current(WorkerId worker, Incarnation incarnation) {
  if (run_.roster.is_current(worker, incarnation)) return true;
  if (incarnation != 0) {
    run_.out.send(worker_node(worker), protocol::Expelled{incarnation, "this incarnation is over"});
  }
  return false;
}

void Coordinator::from_worker(WorkerId worker, const protocol::OwnPartitions& own) {
  run_.data_set.take(worker, own);
}

void Coordinator::from_worker(WorkerId worker, const protocol::Join& join) {
  if (join.process_id == 0 || shutdown_)
    return;  // The worker learns of the end when the model is saved.
  if (training_ && training_->quarantine().is_removed(worker)) {
    return run_.admission.refuse(worker_node(worker), kBadGradients);
  }
  if (run_.roster.is_remote(worker) && run_.detector.cannot_talk(worker)) {
    return run_.admission.refuse(worker_node(worker), kUnreadable);
  }
  if (restore_) {
    recovery()->defer(worker, join);
    restore_->take(worker, join);
    return advance_restore();
  }
  if (startup_ && startup_->defers(worker)) return recovery()->defer(worker, join);
  if (!run_.roster.has_model()) {
    if (const Status usable = startup_ ? startup_->check_initial_model(join) : Status{}; !usable)
      return finish({exit_code_of(usable.error()), to_string(usable.error())});
    const std::uint64_t limit = run_.roster.max_shards(join);
    run_.stats.model.max_shards = limit;
    if (0 < limit && limit < run_.options.servers) {
      return finish({.why = cat("the model is too small for ", run_.options.servers, " servers"),
                     .successor = core::Successor::Generation});
    }
  }
  if (!training_ && run_.roster.has_model() && run_.data_set.is_sole_holder(worker)) {
    // The training cannot begin without this script, so a refusal would only make the others wait.
    if (const Status fits = run_.roster.fits(worker_node(worker), join); !fits)
      return finish({ExitCode::Failed, to_string(fits.error())});
  }
  const std::optional<Admission::Admitted> admitted = run_.admission.admit(worker, join);
  if (!admitted) return;
  if (admitted->replaces) {
    run_.failures.note(core::failure_of(worker_node(worker), core::FailureCause::Connection,
                                        "it came back before it was missed"));
    training_ ? training_->leave(worker, Departure::Lost) : startup_->left(worker);
  }
  const bool is_adopted =
      admitted->is_new && recovery() && recovery()->adopt(worker, join.in_flight);
  run_.admission.welcome(worker, *admitted, is_adopted);
  if (admitted->is_first) admit_deferred();
  if (recovery()) try_start();
}

void Coordinator::from_worker(WorkerId worker, const protocol::Ready& ready) {
  if (!is_current(worker, ready.incarnation) || run_.roster.is_ready(worker)) return;
  if (training_ && training_->quarantine().holds_back(worker)) {
    held_back_[worker] = ready.incarnation;
    return;
  }
  run_.roster.ready(worker);
  audits_.greet(worker);
  run_.relay.greet(worker);
  if (training_) return training_->join(worker);
  if (recovery()) recovery()->stop_awaiting(worker);
  try_start();
}

void Coordinator::from_worker(WorkerId worker, const protocol::Ask& ask) {
  if (!is_current(worker, ask.incarnation)) return;
  // Only a worker that is ready asks, so its Ready was lost.
  if (!run_.roster.is_ready(worker)) return from_worker(worker, protocol::Ready{ask.incarnation});
  if (training_) training_->take(worker, ask);
}

void Coordinator::from_worker(WorkerId worker, const protocol::Progress& progress) {
  if (!run_.roster.is_current(worker, progress.incarnation)) return;
  run_.metrics.reported(worker, progress);
  if (const GradientCode* const code = run_.strategy.code()) {
    const auto size_at = std::bind_front(&GradientCode::low_rank_size, code);
    run_.stats.model.layers = core::largest_layers(run_.roster.tensors(), progress.ranks, size_at);
  }
  if (code_watch_) code_watch_->take_ranks(progress.ranks);
  if (!progress.problem.empty()) return;
  WorkerLease* const lease = training_ ? &training_->lease_of(worker) : recovery()->adopted(worker);
  if (lease == nullptr || !lease->note_report(progress.step)) return;
  run_.metrics.stepped(worker, progress, run_.strategy.partitions_of(worker),
                       run_.strategy.holders().sizes());
  if (training_) training_->take(worker, progress);
  if (auto warning = slowdown_.take(run_.out.now(), worker, progress))
    run_.out.log(core::Level::Warning, std::move(*warning));
}

void Coordinator::from_worker(WorkerId worker, const protocol::ScriptTiming& timing) {
  run_.stats.workers[worker.value].timing = timing;
}

void Coordinator::from_worker(WorkerId worker, const protocol::LearningRates& rates) {
  run_.relay.take(worker, rates);
}

void Coordinator::from_worker(WorkerId worker, const protocol::TrainingResult& result) {
  run_.relay.take(worker, result);
}

void Coordinator::from_worker(WorkerId worker, const protocol::Decisions& head,
                              const Payload& variables) {
  run_.relay.take(worker, head, variables);
}

void Coordinator::from_worker(WorkerId worker, const protocol::StepFacts& facts) {
  const Status agrees = run_.data_set.check(facts);
  if (agrees) return;
  if (run_.data_set.is_sole_holder(worker))
    return finish({ExitCode::Failed, to_string(agrees.error())});
  run_.admission.refuse(worker_node(worker), to_string(agrees.error()));
}

// A main worker that has trained whole batches so far can go on with them.
void Coordinator::from_worker(WorkerId worker, const protocol::Audited& audited) {
  if (!run_.roster.is_in(worker)) return;
  const Status can_divide = audits_.take(worker, audited);
  if (can_divide) return;
  const std::string why = to_string(can_divide.error());
  const bool is_newcomer = training_ && !run_.roster.is_ready(worker);
  if (is_newcomer || !run_.roster.machines().is_trusted(worker))
    return run_.admission.refuse(worker_node(worker), why);
  if (training_) core::add_reason(run_.stats.pushes.differences, {"sliced_loss", why});
  end({ExitCode::Failed, why});
}

void Coordinator::from_worker(WorkerId, const protocol::Finding& finding) {
  if (finding.effect == protocol::Finding::Effect::Unchecked) {
    core::add_reason(run_.stats.pushes.unchecked, {finding.kind, finding.text});
  } else {
    run_.metrics.differs({finding.kind, finding.text});
  }
}

void Coordinator::from_worker(WorkerId worker, const protocol::Goodbye& goodbye) {
  run_.out.log(core::Level::Info, cat("worker ", worker, " leaves"));
  if (!training_ || !training_->awaits_last_push(worker, goodbye)) remove(worker, std::nullopt);
}

void Coordinator::from_worker(WorkerId worker, const protocol::Chunk& chunk,
                              const Payload& payload) {
  if (!restore_) return run_.scripts.take(worker, chunk, payload);
  restore_->take(worker, chunk, payload);
  advance_restore();
}

void Coordinator::from_worker(WorkerId worker, const protocol::ScriptState& state) {
  run_.scripts.take(worker, state);
}

void Coordinator::from_worker(WorkerId worker, const protocol::FetchScriptState& request) {
  run_.scripts.take(worker, request);
}

void Coordinator::from_worker(WorkerId worker, const protocol::ChunksTaken& taken) {
  run_.scripts.take(worker, taken);
}

// ---- messages of anybody ----

void Coordinator::from_node(NodeId node, const protocol::Join& join) {
  if (node != kEvaluator || join.process_id == 0) return;
  if (!run_.admission.admit_evaluator(join)) return;
  if (shutdown_) shutdown_->evaluator_joined();
  if (run_.options.evaluation.keeps_best()) try_start();
}

void Coordinator::from_node(NodeId node, const protocol::Evaluated& evaluated,
                            const Payload& weights) {
  if (node != kEvaluator) return;
  const std::optional<core::EvaluationStats> evaluation = run_.evaluations.answered(evaluated);
  if (!evaluation) return;
  run_.best.take(*evaluation, weights);
  if (run_.metrics.evaluated(*evaluation) && run_.options.evaluation.stop_at_target) {
    end({ExitCode::Ok, "the target accuracy is reached"});
  }
  if (run_.best.is_out_of_patience()) training_->stop_early();
}

void Coordinator::from_node(NodeId node, const protocol::Failed& failed) {
  if (!run_.roster.has(node)) return;
  core::Failure failure = core::failure_of(node, core::FailureCause::Error, failed.why);
  failure.exit_code = static_cast<int>(failed.exit_code);
  if (node.role == Role::Worker) return remove({node.index}, failure);
  if (node == kEvaluator) return remove_evaluator(failure, true);
  run_.failures.note(failure);
  lose_server(cat(to_string(node), " failed: ", failure.text), failed.exit_code == ExitCode::Usage
                                                                   ? core::Successor::None
                                                                   : core::Successor::Generation);
}

void Coordinator::from_node(NodeId node, const protocol::Ping& ping) {
  run_.out.send(node, protocol::Pong{ping.number});
}

void Coordinator::from_node(NodeId node, const protocol::Pong& pong) {
  const WorkerId worker{node.index};
  if (node.role == Role::Worker && restore_) restore_->take(worker, pong);
  if (node.role != Role::Worker || !run_.roster.has(node) || !run_.roster.is_in(worker)) return;
  if (auto failure = hangs_.take(worker, pong.activity)) remove(worker, std::move(failure));
}

}  // namespace paceline::parameter_server
