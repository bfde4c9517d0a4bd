#include "paceline/parameter_server/coordinator/stages.h"

#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/verdict.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kCoordinatorTick = std::chrono::milliseconds(250);

// Empty: the run is complete, or somebody has stopped it.
std::string why_it_failed(const core::Stop& stop) {
  return is_failure(stop.exit_code) ? stop.why : "";
}

// The earlier checkpoints stay.
core::Stop divergence_stop(const std::string& problem) {
  return {ExitCode::Failed, cat(problem, ". Lower the learning rate")};
}

}  // namespace

Stages::Stages(SharedParts& run, std::function<void()> on_restored)
    : run_(run), on_restored_(std::move(on_restored)) {
  run_.metrics.resize(run_.roster.slots());
  if (run_.strategy.splits_data()) run_.stats.batches_per_step = run_.options.data_partitions;
  startup_.emplace(run_);
}

void Stages::on(const core::Started&) {
  if (run_.options.history.resume && run_.stats.start.empty()) {
    run_.stats.start = core::without_reasons(run_.options.history.resume->start);
  }
  run_.detector.start();
  startup_->start();
  if (run_.options.history.restores) {
    restore_.emplace(Restore::Parts{run_.options, run_.out, run_.roster.machines(), run_.detector,
                                    run_.stats.checkpoints});
  }
  set_timer();
}

void Stages::try_start() {
  if (restore_) return advance_restore();
  if (startup_ && !is_finished_) follow(startup_->advance());
}

void Stages::advance_restore() {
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
  on_restored_();
}

void Stages::follow(Startup::Outcome outcome) {
  if (const core::Stop* stop = std::get_if<core::Stop>(&outcome)) return finish(*stop);
  RunState* const state = std::get_if<RunState>(&outcome);
  if (state == nullptr) return;
  startup_.reset();
  run_.options.history.resume = nullptr;  // The servers have it now.
  run_.options.initial_model = nullptr;
  training_.emplace(run_, std::move(*state));
  if (run_.strategy.group())
    code_watch_.emplace(run_.options, run_.out, run_.roster, run_.strategy, run_.stats.version);
  training_->start(requested_);
}

void Stages::end(core::Stop reason) {
  if (training_) return training_->end(std::move(reason));
  finish(reason);
}

void Stages::on(const core::StopRequested& request) {
  if (request.stays) return begin_move();  // The run stays, and only its servers change.
  const core::Stop stop{request.exit_code, request.why};
  if (shutdown_) return shutdown_->request(stop);
  requested_ = stop;
  // The servers of an earlier coordinator have a model, which must be saved first.
  if (training_ || run_.options.history.term == 0) end(stop);
}

void Stages::advance() {
  if (is_finished_ || !training_) return;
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

void Stages::finish(const core::Stop& stop) {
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
    core::record_reasons(run_.stats, save.checkpoint);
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

// ---- time ----

void Stages::set_timer() {
  run_.out.emit(core::SetTimer{core::TimerId::Tick, run_.out.now() + kCoordinatorTick});
}

void Stages::tick() {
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
    if (const auto stop = code_watch_->tick(training_->expects_push(), run_.stats.version))
      regroup(*stop);
  }
}

// The scripts cannot join before they know the set, so their time to start begins after this wait.
void Stages::await_data_set() {
  if (const std::optional<core::Stop> stop = run_.data_set.tick()) return end(*stop);
  if (startup_ && run_.data_set.is_waiting()) startup_->extend(kCoordinatorTick);
}

// The next coordinator does not know the strikes. It would wait for a banned main worker again, and
// regroup forever.
void Stages::regroup(const core::Stop& stop) {
  const WorkerId main = run_.roster.machines().main();
  if (training_->expects_push() || !training_->quarantine().holds_back(main)) return finish(stop);
  end({ExitCode::Failed,
       cat("the gradient code needs ", name_of(run_.stats, main),
           ", and its gradients are corrupt; resume the run on another machine")});
}

void Stages::watch_partitions() {
  if (is_finished_ ||
      (training_ ? training_->ending().has_value() : !startup_->awaits_partitions()))
    return;
  if (const std::optional<core::Stop> stop = partitions_.tick()) return end(*stop);
  if (!run_.checkpointer.is_idle() || !partitions_.take_save_request() || !training_) return;
  run_.out.log(core::Level::Warning, "the run saves a checkpoint before it waits");
  training_->publisher().request_checkpoint();
}

// ---- checkpoints ----

void Stages::take(std::uint32_t server, const protocol::ShardState& head, const Payload& payload) {
  std::optional<core::Checkpoint> checkpoint = run_.checkpointer.take(server, head, payload);
  if (!checkpoint) return;
  if (!shutdown_) return run_.checkpointer.write(core::Save::When::Running, std::move(*checkpoint));
  if (const Status finite = core::check_finite(*checkpoint); !finite)
    return finish(divergence_stop(to_string(finite.error())));
  shutdown_->save(std::move(*checkpoint));
}

void Stages::on(const core::Saved& saved) {
  if (saved.is_best) return run_.best.written(saved);
  if (saved.has_diverged) return finish(divergence_stop(saved.problem));
  run_.checkpointer.written(saved, !shutdown_ || !shutdown_->has_model());
}

// If a checkpoint is on its way already, whoever waits will ask again.
void Stages::on(const core::SaveNow&) {
  if (training_ && !shutdown_ && run_.checkpointer.is_idle())
    training_->publisher().request_checkpoint();
}

// The run goes on from this checkpoint with other servers. The agent asks again if it is too early.
void Stages::begin_move() {
  if (!training_ || training_->ending() || !run_.checkpointer.is_idle()) return;
  training_->publisher().checkpoint();
  moves_since_ = run_.out.now();
}

// If a part of the checkpoint does not come, the next coordinator goes on with the present servers.
void Stages::advance_move(const core::Input& input) {
  const auto stay = [&](const std::string& why) {
    finish({.why = cat("the parameters stay where they are: ", why),
            .successor = core::Successor::Coordinator});
  };
  if (const auto* saved = std::get_if<core::Saved>(&input)) {
    if (saved->is_best || saved->has_diverged) return on(*saved);
    if (!saved->problem.empty()) return stay(saved->problem);
    on(*saved);
    finish(
        {.why = "the parameters move to other servers", .successor = core::Successor::Generation});
  } else if (const auto* down = std::get_if<core::PeerDown>(&input)) {
    if (down->node.role == Role::Server && run_.checkpointer.missing_server()) stay(down->why);
  } else if (std::holds_alternative<core::TimerFired>(input)) {
    set_timer();
    const Duration limit = run_.options.timeouts.silence + run_.roster.transfer_time();
    if (run_.checkpointer.missing_server() && run_.out.now() - *moves_since_ > limit)
      stay("a server has not sent its part");
  }
}

}  // namespace paceline::parameter_server
