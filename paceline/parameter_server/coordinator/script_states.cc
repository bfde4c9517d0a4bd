#include "paceline/parameter_server/coordinator/script_states.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

// A script answers between two steps. The wait is short, because a scheduler that stops the run
// allows only seconds for saving the weights.
constexpr Duration kScriptStateTimeout = std::chrono::seconds(5);
constexpr Duration kMaxStepWait = std::chrono::seconds(10);

}  // namespace

ScriptStates::ScriptStates(const CoordinatorOptions& options, core::Outbox& out, Roster& roster,
                           const core::RunStats& stats)
    : out_(out),
      roster_(roster),
      stats_(stats),
      pool_(options.make_draft),
      received_at_(stats.samples.before) {}

// ---- from the main worker ----

bool ScriptStates::fetch() {
  const WorkerId main = roster_.machines().main();
  fetch_.reset();
  if (!roster_.is_in(main) || !roster_.has_script_state(main)) return false;
  fetch_ = {main, roster_.incarnation(main), out_.now()};
  out_.send(worker_node(main), protocol::FetchScriptState{});
  return true;
}

// The state that a script sends unasked may overtake the push of its last step.
bool ScriptStates::is_outdated() const { return stats_.samples.applied > received_at_ + 1; }

void ScriptStates::take(WorkerId worker, const protocol::ScriptState& state) {
  if (worker != roster_.machines().main() || !roster_.is_in(worker)) return;
  incoming_.reset();
  if (state.bytes > core::max_state_bytes(roster_.parameter_count())) {
    out_.log(core::Level::Warning, cat("the main script's state has ", state.bytes,
                                       " bytes, which is too large for the run's checkpoints"));
    core::decline_transfer(worker_node(worker), state.number, out_);
  } else if (state.bytes > 0) {
    incoming_.emplace(
        Incoming{worker, core::Receiver(worker_node(worker), state.number, state.bytes, pool_)});
  }
  if (!incoming_) fetch_.reset();
}

void ScriptStates::take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload) {
  if (!incoming_ || incoming_->worker != worker) return;
  if (!incoming_->receiver.take(chunk, payload, out_)) return incoming_.reset();
  if (fetch_) fetch_->heard = out_.now();
  if (!incoming_->receiver.is_done()) return;
  roster_.set_script_state(incoming_->receiver.payload());
  received_at_ = stats_.samples.applied;
  incoming_.reset();
  fetch_.reset();
}

void ScriptStates::tick() {
  std::erase_if(outgoing_, [&](const auto& each) { return !roster_.is_in(each.first); });
  if (!fetch_) return;
  if (!roster_.is_current(fetch_->worker, fetch_->incarnation)) return fetch_.reset();
  const Duration step = stats_.workers[fetch_->worker.value].compute;
  if (out_.now() - fetch_->heard <= kScriptStateTimeout + std::min(2 * step, kMaxStepWait)) return;
  fetch_.reset();
  // While the run goes on, the late answer serves the next checkpoint.
  out_.log(stats_.phase == core::Phase::Finishing ? core::Level::Warning : core::Level::Info,
           cat("the main script is busy outside its training loop, so the checkpoint has ",
               roster_.script_state() ? "an earlier" : "no",
               " state of its averaged weights, its loss scale and its framework"));
}

// ---- to a new worker ----

void ScriptStates::take(WorkerId worker, const protocol::FetchScriptState& request) {
  if (!roster_.is_in(worker)) return;
  const Payload& state = roster_.script_state();
  out_.send(worker_node(worker), protocol::ScriptState{request.number, size_of(state)});
  outgoing_.insert_or_assign(
      worker, core::Sender(worker_node(worker), request.number, {state}, core::kWindowBytes, out_));
}

void ScriptStates::take(WorkerId worker, const protocol::ChunksTaken& taken) {
  const auto found = outgoing_.find(worker);
  if (found == outgoing_.end()) return;
  found->second.take(taken, out_);
  if (found->second.is_done()) outgoing_.erase(found);
}

}  // namespace paceline::parameter_server
