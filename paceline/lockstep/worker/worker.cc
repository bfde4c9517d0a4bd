#include "paceline/lockstep/worker/worker.h"

#include <utility>
#include <variant>

namespace paceline::lockstep {
namespace {

template <typename... Handler>
struct Handlers : Handler... {
  using Handler::operator()...;
};
template <typename... Handler>
Handlers(Handler...) -> Handlers<Handler...>;

}  // namespace

core::Outputs Worker::step(Time now, const core::Input& input) {
  link_.set_time(now);
  if (!link_.ending()) std::visit([this](const auto& what) { on(what); }, input);
  if (link_.ending()) rounds().abandon(0);
  loop().report();
  return link_.take_outputs();
}

void Worker::begin_phase(protocol::Enroll next) {
  WorkerOptions options = phase_->options;
  const bool is_same_training = next.phase.training == options.script.phase.training;
  options.script = std::move(next);
  std::unique_ptr<PhaseParts> parts(
      new PhaseParts{options, link_, phase_->pool, phase_->processor});
  protocol::Position& position = parts->script.position = script().position;
  if (!is_same_training) {
    position = {.step = position.step, .is_exact = position.is_exact};
    add(position.trained, {0, position.step * options.script.global_batch});
  }
  parts->script.make_private();
  parts->script.is_behind = is_same_training && script().is_behind;
  phase_->exchanger.close_links();
  phase_ = std::move(parts);
  link_.begin_phase(options.script, is_same_training);
}

void Worker::on(const core::PeerUp& up) {
  if (up.node != kCoordinator) return phase_->exchanger.link_up(up.node);
  link_.on_up(phase_->options.script, phase_->transfer.backup());
}

void Worker::on(const core::PeerDown& down) {
  if (down.node != kCoordinator) return phase_->exchanger.link_down(down.node);
  link_.on_down(down.why);
  script().group = {};
  rounds().abandon(0);
  phase_->exchanger.forget_rounding_errors();
  phase_->transfer.link_down();
  loop().link_down();
}

void Worker::on(const core::TimerFired& fired) {
  if (fired.id != core::TimerId::Tick) return;
  link_.tick();
  phase_->exchanger.tick();
  link_.leave_if_overdue();
}

void Worker::on(const core::StopRequested& request) {
  const bool has_progress = script().position.step > 0 || phase_->transfer.backup();
  if (request.saves_cache && has_progress) link_.request_save();
  link_.request_stop(request);
}

void Worker::on(const core::Received& received) {
  if (received.from == kCoordinator) return take(received.message, received.payload);
  const auto* mean = std::get_if<protocol::Mean>(&received.message);
  if (mean == nullptr || !phase_->exchanger.take(received.from, *mean, received.payload))
    phase_->exchanger.link_down(received.from);
}

void Worker::take(const protocol::Message& message, const Payload& payload) {
  if (!link_.admit(message)) return;
  Exchanger& exchanger = phase_->exchanger;
  StateTransfer& transfer = phase_->transfer;
  ScriptLoop::Orders& orders = loop().orders();
  const auto require = [&](bool fits, const char* problem) {
    if (!fits) link_.stop(ExitCode::Bug, problem);
  };
  const Handlers handlers{
      [&](const protocol::Assign& assign) {
        require(rounds().take(assign), "the coordinator has assigned a round out of order");
      },
      [&](const protocol::Commit& commit) { rounds().take(commit); },
      [&](const protocol::Abandon& abandon) { rounds().abandon(abandon.round); },
      [&](const protocol::Reroute& reroute) {
        require(exchanger.take(reroute), "a route does not fit its round");
      },
      [&](const protocol::Mean& mean) {
        require(exchanger.take(kCoordinator, mean, payload), "a mean does not fit this model");
      },
      [&](const protocol::Invitation& invitation) { script().group = invitation; },
      [&](const protocol::GroupStore& store) { script().store = store; },
      [&](const protocol::LeaveGroup&) { script().group = {}; },
      [&](const protocol::Merged& merged) {
        require(script().merger.take(merged, payload), "a merge does not fit this model");
      },
      [&](const protocol::Rebase& rebase) {
        const bool has_them = rounds().empty() && script().position.weights == rebase.weights;
        if (has_them && script().merger.id() != rebase.weights)
          script().merger.adopt(rebase.weights);
      },
      [&](const protocol::Flush& flush) { orders.flush = flush.round; },
      [&](const protocol::RollCall& call) { orders.roll_call = call.round; },
      [&](const protocol::Ready&) { orders.wake = true; },
      [&](const protocol::BackgroundAudit& order) {
        orders.idle = {Action::Audit, order.rule, order.audit};
      },
      [&](const protocol::Calibrate& order) {
        orders.idle = {Action::Calibrate, order.rule, {.tasks = order.tasks}};
      },
      [&](const protocol::EpochOver& over) { orders.over = over; },
      [&](const protocol::ReplicaOffer& offer) {
        if (offer.load_round) orders.over.reset();
        require(transfer.take(offer), "a replica does not fit this model");
      },
      [&](const protocol::Chunk& chunk) {
        require(transfer.take(chunk, payload), "a chunk does not fit its replica");
      },
      [&](const protocol::FetchReplica& fetch) { transfer.take(fetch); },
      [&](const protocol::ChunksTaken& taken) { transfer.take(taken); },
      [&](const protocol::DropBackup&) { transfer.drop_backup(); },
      [&](const protocol::Decisions&) { link_.receive_decisions(payload); },
      [&](const protocol::SharedEvaluation&) { link_.receive_evaluation(payload); },
      [&](const protocol::Probe& probe) { link_.out().send(kCoordinator, probe, payload); },
      [&](const protocol::Interrupt& interrupt) { link_.take(interrupt); },
      [&](const protocol::Expelled& expelled) {
        link_.stop(ExitCode::Failed,
                   expelled.incarnation == 0 ? "the run has refused it" : expelled.why);
      },
      [&](const protocol::Finish& finish) { link_.leave(finish.why); },
      [&](const protocol::Goodbye&) { link_.leave("the run goes on without it"); },
      [](const auto&) {}};
  std::visit(handlers, message);
}

}  // namespace paceline::lockstep
