#include "paceline/lockstep/coordinator/coordinator.h"

#include <algorithm>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/agreement.h"
#include "paceline/core/failures.h"
#include "paceline/protocol/codec.h"

namespace paceline::lockstep {
namespace {

constexpr Duration kTick = std::chrono::milliseconds(250);

Status same_training(const protocol::Enroll& own, const protocol::Enroll& run) {
  const auto differs = [](std::string what) {
    return invalid(std::move(what),
                   "start the same script with the same arguments and data on all machines");
  };
  if (Status agrees = core::check_agreement(own, run); !agrees) return agrees;
  if (own.global_batch != run.global_batch) {
    return differs(
        cat("its batches have ", own.global_batch, " samples, the run's have ", run.global_batch));
  }
  if (own.epoch_steps != run.epoch_steps) {
    return differs(
        cat("its epochs have ", own.epoch_steps, " steps, the run's have ", run.epoch_steps));
  }
  return {};
}

core::Stop no_workers_stop(const core::RunStats& stats, const Phases& phases) {
  core::Stop stop = core::failed_stop("no worker is left", core::StopCause::NoWorkerLeft);
  if (phases.current().training > 0) {
    stop.why += " that can reach the script's current phase";
    stop.cause = core::StopCause::PhaseLost;
  }
  if (!stats.failures.empty() && stats.failures.back().node.role == Role::Worker)
    stop.why += cat("; ", to_string(stats.failures.back().node), ": ", stats.failures.back().text);
  return stop;
}

template <typename Message>
bool sends(const core::Output& output) {
  const auto* send = std::get_if<core::Send>(&output);
  return send != nullptr && std::holds_alternative<Message>(send->message);
}

void keep_for_later(Member& held, const protocol::Message& message) {
  if (const auto* report = std::get_if<protocol::Report>(&message)) held.report = *report;
  if (std::holds_alternative<protocol::Goodbye>(message)) held.is_leaving = true;
  const auto* finding = std::get_if<protocol::Finding>(&message);
  if (finding != nullptr && held.findings.size() < core::kMaxFindings)
    held.findings.push_back(*finding);
}

}  // namespace

core::Outputs Coordinator::step(Time now, const core::Input& input) {
  core::Outputs outputs;
  run_.out.begin(now, outputs);
  if (!is_finished_) std::visit([this](const auto& what) { on(what); }, input);
  // After a freeze, the queued inputs follow Resumed. The run decides nothing before them.
  if (!is_finished_ && !std::holds_alternative<core::Resumed>(input)) advance();
  run_.metrics.set_time(run_.out.real_time());
  // Send the Commits last. A Commit wakes a script, which may take the CPU core from this process,
  // and would delay the Assign of the next round. The order stays if there is an Abandon, which
  // must not overtake a Commit.
  if (!is_finished_ && std::ranges::none_of(outputs, sends<protocol::Abandon>)) {
    std::stable_partition(outputs.begin(), outputs.end(), std::not_fn(sends<protocol::Commit>));
  }
  return outputs;
}

void Coordinator::on(const core::Started&) {
  startup_.begin();
  recorded_ = run_.out.now();
  run_.out.emit(core::SetTimer{core::TimerId::Tick, run_.out.now() + kTick});
}

// ---- workers ----

void Coordinator::on(const core::Received& received) {
  const NodeId from = received.from;
  const protocol::Message& message = received.message;
  if (std::holds_alternative<protocol::Ping>(message)) run_.out.send(from, protocol::Pong{});
  if (from.role != Role::Worker) return;
  const WorkerId worker{from.index};
  // Its host is lost, or the news of it has not come yet. The worker enrolls on each new link.
  if (!run_.machines.is_present(worker)) return run_.out.emit(core::Disconnect{from});
  if (run_.liveness.is_banned(worker)) {
    if (std::holds_alternative<protocol::Enroll>(message))
      run_.out.send(from, protocol::Expelled{0, "it has broken the protocol too often"});
    return;
  }
  run_.liveness.heard(worker);
  if (std::holds_alternative<protocol::Decisions>(message))
    return relay_decisions(worker, received.payload);
  if (const auto* script = std::get_if<protocol::Enroll>(&message)) {
    if (!script->phase.is_first()) run_.out.send(from, protocol::Ready{});
    phases_.forget(worker);
    if (!is_early(worker) && !early_.contains(worker)) return enroll(worker, *script);
    early_[worker] = {*script};
  } else if (Member* const outsider = phases_.find(worker)) {
    keep_for_later(*outsider, message);
  } else if (early_.contains(worker)) {
    keep_for_later(early_[worker], message);
  } else if (run_.roster.find(worker) != nullptr) {
    from_member(worker, message, received.payload);
  }
}

void Coordinator::from_member(WorkerId worker, const protocol::Message& message,
                              const Payload& payload) {
  PACELINE_CHECK(training_, "a run with members has a training");
  const NodeId node = worker_node(worker);
  if (const auto* ping = std::get_if<protocol::Ping>(&message)) {
    // A worker that hangs loses its rounds at once. It stays until the run has its replica.
    std::optional<core::Failure> hang = hangs_.take(worker, ping->activity);
    if (!hang) return;
    run_.liveness.note(std::move(*hang));
    training_->members().mark_leaving(worker);
    training_->scheduler().drop(worker);
  } else if (const auto* failed = std::get_if<protocol::Failed>(&message)) {
    remove(worker, core::failure_of(node, core::FailureCause::Error, failed->why));
  } else if (!training_->receive(worker, message, payload)) {
    const std::string why =
        cat("its message ", protocol::name_of(message), " does not fit the run");
    run_.out.send(node, protocol::Expelled{0, why});
    remove(worker, core::failure_of(node, core::FailureCause::Error, why));
    run_.liveness.count_violation(worker);
  }
}

// A new coordinator takes the decisions from any worker, because the main one may be lost.
void Coordinator::relay_decisions(WorkerId from, const Payload& decisions) {
  if (!decisions || (decisions_ && from != run_.roster.main())) return;
  decisions_ = decisions;
  for (const WorkerId worker : run_.roster.present()) {
    if (worker != from) run_.out.send(worker_node(worker), protocol::Decisions{}, decisions_);
  }
}

void Coordinator::enroll(WorkerId worker, const Member& held) {
  enroll(worker, held.script);
  if (Member* const outsider = phases_.find(worker)) *outsider = held;
  if (run_.roster.find(worker) == nullptr) return;
  for (const protocol::Finding& finding : held.findings) training_->receive(worker, finding);
  if (held.is_leaving) training_->receive(worker, protocol::Goodbye{});
  if (held.report) training_->receive(worker, *held.report);
}

void Coordinator::update_phase() {
  if (shutdown_ && shutdown_->is_saving()) return;
  if (const std::optional<WorkerId> first = phases_.first_in_next()) {
    if (training_) training_->wind_down(Training::StopMode::Cancel);
    run_.guard
        .abandon_outlier();  // Its norms and strikes protect the first steps of the new phase.
    std::map<WorkerId, Member> arrived = phases_.enter(*first, [&](WorkerId member) {
      return training_->replication().transfers.is_sending(member);
    });
    for (const WorkerId id : run_.roster.present()) training_->members().remove(id, std::nullopt);
    run_.step_times.clear();
    run_.metrics.end_phase();
    run_.findings.begin_phase();
    run_.progress.begin_phase(phases_.current().step, arrived.at(*first).script.global_batch);
    run_.out.log(core::Level::Info,
                 cat("the script begins a new phase at step ", run_.progress.step()));
    script_.reset();
    enroll(*first, arrived.extract(*first).mapped());
    if (!script_) return finish({ExitCode::Failed, "the run has refused the script's new phase"});
    for (const auto& [worker, held] : arrived) enroll(worker, held);
    training_->replication().snapshots.want_checkpoint();
  }
  const bool is_first_term = run_.options.history.term == 0;
  phases_.guide(run_.progress.loop().epoch,
                training_ ? training_->ends().is_complete : is_first_term);
  stop_awaiting_outsiders();
  if (!phases_.failure()) return;
  const core::Stop stop = core::failed_stop(*phases_.failure(), core::StopCause::PhaseLost);
  training_ || !is_first_term ? end(stop) : finish(stop);
}

void Coordinator::enroll(WorkerId worker, const protocol::Enroll& script) {
  const NodeId node = worker_node(worker);
  const Member* const old = run_.roster.find(worker);
  const std::uint64_t weights = old != nullptr && old->report ? old->report->position.weights : 0;
  remove(worker, std::nullopt);
  if (phases_.keeps_out(worker, script, weights)) return stop_awaiting_outsiders();
  if (const Status admitted = admit(script); !admitted) {
    const std::string why = to_string(admitted.error());
    // The worker's own host shows the reason too.
    run_.out.log(run_.roster.is_remote(worker) ? core::Level::Warning : core::Level::Info,
                 cat("refused ", to_string(node), ": ", why), core::about(node));
    return run_.out.send(node, protocol::Expelled{0, why});
  }
  core::note_profile(run_.metrics.for_alerts(), run_.out, worker, script.profile, script_->profile);
  training_->members().enroll(worker, script);
  training_->scheduler().note_newcomer();
  if (decisions_) run_.out.send(node, protocol::Decisions{}, decisions_);
}

void Coordinator::stop_awaiting_outsiders() {
  for (const WorkerId worker : phases_.take_unawaited()) run_.liveness.stop_awaiting(worker);
}

Status Coordinator::admit(const protocol::Enroll& script) {
  if (script_) return same_training(script, *script_);
  const std::uint64_t floats = float_count(script.tensors);
  if (floats == 0 || floats >= protocol::kMaxFloats) {
    return invalid("its model is empty or too large");
  }
  core::RunHistory& history = run_.options.history;
  std::optional<Replica> first;
  if (history.resume && phase_of(*history.resume).order() == phases_.current().order()) {
    if (Status ok = core::check_resume(*history.resume, script.profile, script.untrained); !ok)
      return ok;
    Result<Replica> replica = from_checkpoint(*history.resume, script);
    if (!replica && history.term == 0) return fail(replica.error());
    if (replica) first = std::move(*replica);
    core::note_edits(run_.metrics.for_alerts(), run_.out, *history.resume, script.profile,
                     script.untrained);
    history.resume = nullptr;
  }
  script_ = script;
  const bool is_writing = training_ && training_->replication().snapshots.is_writing();
  training_.emplace(run_, script, std::move(first));
  if (is_writing) training_->replication().snapshots.inherit_write();
  if (shutdown_) training_->wind_down(Training::StopMode::Cancel);
  return {};
}

void Coordinator::remove(WorkerId worker, std::optional<core::Failure> failure) {
  phases_.forget(worker);
  const Member* const member = run_.roster.find(worker);
  if (member == nullptr) return;
  if (member->is_leaving || member->has_ended()) failure.reset();
  training_->scheduler().remove(worker, std::move(failure));
}

void Coordinator::on(const core::PeerDown& down) {
  if (down.node.role != Role::Worker) return;
  const WorkerId worker{down.node.index};
  early_.erase(worker);
  remove(worker, core::failure_of(down.node, core::FailureCause::Connection, down.why));
  if (down.refused && run_.machines.is_present(worker)) run_.liveness.count_violation(worker);
}

void Coordinator::on(const core::ProcessDied& died) {
  if (died.node.role != Role::Worker || died.node.index >= run_.liveness.ranks()) return;
  const WorkerId worker{died.node.index};
  // The news may overtake the end of the link, or come after the next process has enrolled.
  const bool is_failure = died.signal != 0 || died.exit_code != 0;
  if (run_.roster.find(worker) != nullptr || phases_.find(worker) != nullptr)
    run_.out.emit(core::Disconnect{died.node});
  remove(worker, is_failure ? std::optional(core::failure_of(
                                  died.node, core::FailureCause::Connection, died.cause))
                            : std::nullopt);
  run_.liveness.died(died);
  if (!died.returns) startup_.quorum().ended(worker);
}

void Coordinator::on(const core::MachinesChanged& changed) {
  const core::Machines::Change change = run_.machines.update(changed.machines);
  for (const WorkerId worker : change.gone) {
    early_.erase(worker);
    const NodeId node = worker_node(worker);
    remove(worker,
           core::failure_of(node, core::FailureCause::Connection, "the run has lost its machine"));
    run_.out.emit(core::Disconnect{node});
  }
  run_.liveness.update(change);
  for (const WorkerId worker : change.fresh) {
    startup_.quorum().expect(worker);
    run_.guard.forget(worker);
    run_.step_times.forget(worker);
  }
}

// ---- time ----

void Coordinator::on(const core::Resumed& resumed) {
  run_.out.take(resumed);
  run_.links.repeat_probes();
}

void Coordinator::on(const core::TimerFired& fired) {
  if (fired.id != core::TimerId::Tick) return;
  run_.out.emit(core::SetTimer{core::TimerId::Tick, run_.out.now() + kTick});
  const double replica_bytes =
      script_ ? kReplicaOverModel * static_cast<double>(model_bytes_of(*script_)) : 0;
  for (const WorkerId worker : run_.liveness.tick(replica_bytes)) {
    remove(worker,
           core::failure_of(worker_node(worker), core::FailureCause::Silence,
                            cat("was silent for ", seconds_text(run_.options.timeouts.silence))));
    run_.out.emit(core::Disconnect{worker_node(worker)});
  }
  run_.links.start_probes();
  if (!startup_.is_over() || !training_) return;
  training_->tick();
  end_if_stalled();
  if (run_.progress.has_begun() &&
      run_.out.now() - recorded_ >= run_.options.recording.metrics_every) {
    recorded_ = run_.out.now();
    run_.metrics.write_line();
  }
}

void Coordinator::end_if_stalled() {
  const Duration stalled = run_.out.now() - run_.liveness.no_workers_since();
  if (stalled <= run_.options.timeouts.workers) return;
  if (training_->ends().is_complete) {
    // The agent notices a main script that has died, but not one that is frozen or cut off.
    const WorkerId main = run_.roster.main();
    const bool is_main_away = !run_.roster.find(main) && !run_.liveness.is_gone(main);
    if (!is_main_away) return end({ExitCode::Ok, "the scripts have ended"});
    return end(core::failed_stop("the main worker does not answer after the last step"));
  }
  const std::vector<WorkerId> left = run_.roster.present();
  const bool are_quarantined =
      std::ranges::all_of(left, [&](WorkerId id) { return run_.roster.at(id).is_quarantined; });
  const char* const problem =
      are_quarantined ? "the only worker that is left has computed corrupt gradients"
                      : "the memory of the workers that are left is too small for a batch, "
                        "and this script cannot compute a batch in several iterations";
  core::Stop stop = left.empty() ? no_workers_stop(run_.stats, phases_)
                                 : core::failed_stop(cat(problem, ". Add a machine, and resume"));
  stop.why += cat(". The run has waited for ", seconds_text(stalled));
  end(std::move(stop));
}

// ---- from the start to the end ----

void Coordinator::advance() {
  if (!early_.empty() && !is_early(early_.begin()->first)) {
    for (const auto& [worker, held] : std::exchange(early_, {})) enroll(worker, held);
  }
  update_phase();
  if (is_finished_) return;
  if (const auto stop = startup_.advance(training_.has_value(), shutdown_.has_value()))
    return finish(*stop);
  if (has_gathered()) training_->advance();
  const Progress& progress = run_.progress;
  if (progress.has_begun() && run_.options.budget > 0 && progress.batches() >= run_.options.budget)
    end({ExitCode::Ok, "the training budget is used up"});
  if (progress.failure()) end(*progress.failure());
  if (run_.liveness.has_no_workers()) return advance_without_workers();
  rejoin_.reset();
  advance_shutdown();
}

void Coordinator::advance_without_workers() {
  for (const Fallback fallback : fallbacks_for(start_stage(), work_stage())) {
    switch (fallback) {
      case Fallback::AwaitReboot:
        if (!rejoin_.holds(run_.out)) continue;
        return run_.liveness.restart_clock();
      case Fallback::AwaitLostMachine:
        if (!run_.liveness.await_lost_machine()) continue;
        if (shutdown_) shutdown_->restart_clock();
        return;
      case Fallback::AwaitStartup:
        return advance_shutdown();
      case Fallback::Succeed:
        end({ExitCode::Ok, "the scripts have ended"});
        return advance_shutdown();
      case Fallback::Fail: {
        core::Stop stop = no_workers_stop(run_.stats, phases_);
        stop.why += rejoin_.advice();
        end(std::move(stop));
        return advance_shutdown();
      }
    }
  }
}

void Coordinator::advance_shutdown() {
  if (!shutdown_ || (training_ && !has_gathered())) return;
  const auto stop =
      training_ ? shutdown_->advance(*training_) : shutdown_->advance_without_script();
  if (stop) finish(*stop);
}

StartStage Coordinator::start_stage() const {
  if (startup_.awaits_a_machine()) return StartStage::AwaitsMachine;
  if (startup_.is_over() || run_.liveness.awaited().empty()) return StartStage::AwaitsNobody;
  return StartStage::AwaitsWorkers;
}

WorkStage Coordinator::work_stage() const {
  if (training_ && training_->ends().is_complete) return WorkStage::Complete;
  if (shutdown_) return shutdown_->needs_result() ? WorkStage::NeedsResult : WorkStage::Stopping;
  if (!has_trained()) return WorkStage::Untrained;
  return phases_.current().training == 0 ? WorkStage::FirstTraining : WorkStage::LaterTraining;
}

void Coordinator::on(const core::StopRequested& request) {
  const core::Stop stop{
      .exit_code = request.exit_code, .why = request.why, .cause = core::StopCause::Requested};
  if (shutdown_ && core::is_forced_stop(shutdown_->reason(), stop))
    return finish(core::forced_stop());
  if (!has_trained() && !(startup_.is_over() && stop.exit_code == ExitCode::Ok))
    return finish(stop);
  if (shutdown_) shutdown_->overrule(stop);
  end(stop);
}

void Coordinator::end(core::Stop reason) {
  if (shutdown_) return;
  run_.out.log(core::Level::Info, cat("training ends: ", reason.why));
  shutdown_.emplace(run_, std::move(reason));
  run_.metrics.set_phase(core::Phase::Finishing);
  if (training_) training_->wind_down(Training::StopMode::Drain);
}

void Coordinator::finish(const core::Stop& stop) {
  if (std::exchange(is_finished_, true)) return;
  if (run_.progress.has_begun()) run_.metrics.write_line();
  run_.metrics.set_phase(core::Phase::Done, is_failure(stop.exit_code) ? stop.why : "");
  for (WorkerId worker{0}; worker.value < run_.liveness.ranks(); ++worker.value) {
    run_.liveness.give_up(worker);
    run_.out.send(worker_node(worker), protocol::Finish{stop.exit_code, stop.why});
  }
  run_.out.log(stop.exit_code == ExitCode::Ok ? core::Level::Info : core::Level::Error,
               cat("the run ends: ", stop.why));
  run_.out.emit(stop);
}

void Coordinator::on(const core::Saved& saved) {
  if (training_) training_->replication().snapshots.written(saved);
}

void Coordinator::on(const core::SaveNow&) {
  if (training_) training_->replication().snapshots.want_checkpoint();
}

}  // namespace paceline::lockstep
