#include "paceline/parameter_server/coordinator/coordinator.h"

#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/verdict.h"

namespace paceline::parameter_server {

Coordinator::Coordinator(CoordinatorOptions options, std::unique_ptr<sync::SyncPolicy> policy)
    : run_(std::move(options), std::move(policy)), stages_(run_, [this] {
        workers_.admit_deferred();
        workers_.end_if_no_worker_is_left();
      }) {}

core::Outputs Coordinator::step(Time now, const core::Input& input, core::Outputs outputs) {
  run_.out.begin(now, outputs);
  if (const auto* resumed = std::get_if<core::Resumed>(&input)) {
    run_.out.take(*resumed);
    return outputs;
  }
  if (stages_.is_moving()) {
    advance_move(input);
  } else if (!stages_.is_finished()) {
    std::visit([this](const auto& what) { on(what); }, input);
    if (!stages_.is_moving()) advance();
  }
  run_.stats.now = run_.out.real_time();
  if (const Ledger* const ledger = training() ? &training()->ledger() : nullptr)
    run_.stats.samples.leased = ledger->in_units(ledger->leased_count());
  return outputs;
}

void Coordinator::advance() {
  workers_.follow_quarantine();
  stages_.advance();
}

// A later update would be lost, so the coordinator reads only the parts of the checkpoint. That
// checkpoint may wait behind an earlier update that lacks its norm.
void Coordinator::advance_move(const core::Input& input) {
  if (stages_.is_finished()) return;
  const auto* received = std::get_if<core::Received>(&input);
  if (received == nullptr) return stages_.advance_move(input);
  if (std::holds_alternative<protocol::ShardState>(received->message) ||
      std::holds_alternative<protocol::ShardNorms>(received->message))
    on(*received);
}

template <typename Part, typename Message, typename... Sender>
void Coordinator::offer(Part& part, const Message& message, const Payload& payload,
                        Sender... from) {
  if constexpr (requires { part.take(from..., message, payload); }) {
    part.take(from..., message, payload);
  } else if constexpr (requires { part.take(from..., message); }) {
    part.take(from..., message);
  }
}

void Coordinator::on(const core::Received& received) {
  const NodeId from = received.from;
  const Payload& payload = received.payload;
  const bool is_server = from.role == Role::Server && run_.roster.has(from);
  const bool is_worker = from.role == Role::Worker;
  const WorkerId worker{from.index};
  // Its host is lost, or the news of it has not come yet. The worker repeats its Join.
  if (is_worker && !run_.roster.machines().is_present(worker)) return;
  if (is_server && !servers_.accepts(from.index, received.message)) return;
  run_.roster.heard(from, run_.out.now());
  const auto* chunk = std::get_if<protocol::Chunk>(&received.message);
  if (is_worker && chunk != nullptr && stages_.restore()) {
    stages_.restore()->take(worker, *chunk, payload);
    return stages_.try_start();
  }
  // A message goes to the part whose take() has its type.
  const auto route = [&](const auto& message) {
    const auto to = [&](auto sender, auto&... parts) {
      (offer(parts, message, payload, sender), ...);
    };
    if (is_server) to(from.index, *this, servers_, stages_, run_.log);
    if (is_worker) to(worker, *this, workers_, run_.data_set, run_.relay, run_.scripts);
    if (from == kEvaluator) offer(evaluator_, message, payload);
    to(from, *this);
  };
  std::visit(route, received.message);
}

// ---- links, processes and time ----

void Coordinator::on(const core::PeerUp& up) {
  run_.roster.connected(up.node, run_.out.now());
  if (up.node.role == Role::Server && run_.roster.has(up.node))
    run_.admission.server_linked(up.node.index);
}

void Coordinator::on(const core::PeerDown& down) {
  if (!run_.roster.has(down.node)) return;
  run_.roster.disconnected(down.node, run_.out.now());
  if (down.node.role == Role::Worker) {
    workers_.disconnected({down.node.index}, down);
  } else if (down.node == kEvaluator) {
    if (run_.roster.evaluator().in)
      evaluator_.remove(core::failure_of(down.node, core::FailureCause::Connection, down.why));
  } else if (run_.roster.servers()[down.node.index].process_id != 0) {
    // Only the link may be broken. The agent tells the user of a real loss.
    run_.out.log(core::Level::Info,
                 cat("lost ", to_string(down.node), ": ", down.why, "; waiting up to ",
                     seconds_text(run_.options.timeouts.server), " for it"));
  }
}

void Coordinator::on(const core::ProcessDied& died) {
  if (!run_.roster.has(died.node)) return;
  if (died.node.role == Role::Worker) return workers_.died({died.node.index}, died);
  if (died.node == kEvaluator) return evaluator_.died(died);
  run_.failures.note(core::failure_of(died));
  run_.roster.heard(died.node, run_.out.now());
  servers_.lose(cat(to_string(died.node), " ended: ", died.cause,
                    "; its part of the parameters is lost with it"),
                core::Successor::None);
}

void Coordinator::on(const core::TimerFired& fired) {
  if (fired.id == core::TimerId::Tick) tick();
  if (fired.id == core::TimerId::Wake && stages_.training())
    stages_.training()->take_over_from_late_workers();
  if (fired.id == core::TimerId::Update && stages_.training())
    stages_.training()->decide_waiting_pushes();
}

void Coordinator::tick() {
  stages_.set_timer();
  if (run_.detector.tick()) evaluator_.repeat_questions();
  servers_.tick();
  if (stages_.is_finished()) return;
  workers_.remove_silent();
  evaluator_.remove_if_silent();
  run_.scripts.tick();
  workers_.admit_deferred();
  stages_.tick();
  advance();
  if (training() && !stages_.shutdown() && !stages_.is_finished() && run_.metrics.is_record_due())
    run_.metrics.record(run_.log.repeated());
}

// ---- messages that concern several parts, or the statistics ----

void Coordinator::take(std::uint32_t server, const protocol::Held& held) {
  run_.log.done(server, held.decided, held.repeated);
  if (!stages_.training()) return stages_.recovery()->take(server, held);
  if (stages_.training()->take(server, held)) run_.detector.forgive(held.push.worker);
}

// The strike ends the worker's incarnation, so the reports of other servers do not count again.
void Coordinator::take(std::uint32_t, const protocol::PushCorrupt& corrupt) {
  const PushId& push = corrupt.push;
  if (stages_.training() && !stages_.training()->ending() &&
      run_.roster.is_current(push.worker, push.incarnation))
    stages_.training()->quarantine().reject(push.worker, corrupt.why);
}

void Coordinator::take(std::uint32_t, const protocol::Decide& decide) {
  if (stages_.recovery()) stages_.recovery()->take(decide);
}

void Coordinator::take(std::uint32_t server, const protocol::Decided& decided) {
  run_.log.done(server, decided.number, decided.repeated);
}

void Coordinator::take(WorkerId worker, const protocol::Progress& progress) {
  if (!run_.roster.is_current(worker, progress.incarnation)) return;
  run_.metrics.reported(worker, progress);
  if (const GradientCode* const code = run_.strategy.code()) {
    const auto size_at = std::bind_front(&GradientCode::low_rank_size, code);
    run_.stats.model.layers = core::largest_layers(run_.roster.tensors(), progress.ranks, size_at);
  }
  if (stages_.code_watch()) stages_.code_watch()->take_ranks(progress.ranks);
  if (!progress.problem.empty()) return;
  WorkerLease* const lease = stages_.training() ? &stages_.training()->lease_of(worker)
                                                : stages_.recovery()->adopted(worker);
  if (lease == nullptr || !lease->note_report(progress.step)) return;
  run_.metrics.stepped(worker, progress, run_.strategy.partitions_of(worker),
                       run_.strategy.holders().sizes());
  if (stages_.training()) stages_.training()->take(worker, progress);
  if (auto warning = slowdown_.take(run_.out.now(), worker, progress))
    run_.out.log(core::Level::Warning, std::move(*warning));
}

void Coordinator::take(WorkerId worker, const protocol::ScriptTiming& timing) {
  run_.stats.workers[worker.value].timing = timing;
}

void Coordinator::take(WorkerId, const protocol::Finding& finding) {
  if (finding.effect == protocol::Finding::Effect::Unchecked) {
    core::add_reason(run_.stats.pushes.unchecked, {finding.kind, finding.text});
  } else {
    run_.metrics.differs({finding.kind, finding.text});
  }
}

void Coordinator::take(NodeId node, const protocol::Failed& failed) {
  if (!run_.roster.has(node)) return;
  core::Failure failure = core::failure_of(node, core::FailureCause::Error, failed.why);
  failure.exit_code = static_cast<int>(failed.exit_code);
  if (node.role == Role::Worker) return workers_.remove({node.index}, failure);
  if (node == kEvaluator) return evaluator_.remove(failure);
  run_.failures.note(failure);
  servers_.lose(cat(to_string(node), " failed: ", failure.text), failed.exit_code == ExitCode::Usage
                                                                     ? core::Successor::None
                                                                     : core::Successor::Generation);
}

void Coordinator::take(NodeId node, const protocol::Ping& ping) {
  run_.out.send(node, protocol::Pong{ping.number});
}

}  // namespace paceline::parameter_server
