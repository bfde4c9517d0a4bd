#include "paceline/lockstep/worker/script_loop.h"

#include <tuple>
#include <utility>

#include "paceline/base/check.h"

namespace paceline::lockstep {

void ScriptLoop::link_down() {
  orders_.idle.reset();
  reported_.reset();
}

// The first report on a link must not come before an old merge that is still to be applied.
void ScriptLoop::report() {
  const bool is_settled = loop_ && rounds_.is_settled() && !script_.merger.has_tasks() &&
                          doing_ == Action::Wait && (reported_ || rounds_.empty());
  if (!link_.is_up() || link_.ending() || !is_settled) return;
  protocol::Report report = rounds_.report();
  report.epoch = loop_->epoch;
  report.until = loop_->until;
  report.sync_step = loop_->sync_step;
  report.has_ended = loop_->has_ended && rounds_.empty();
  report.is_valid = loop_->is_valid;
  const auto news = [](const protocol::Report& r) {
    return std::tie(r.finished, r.released, r.epoch, r.until, r.sync_step, r.has_ended);
  };
  if (reported_ && news(*reported_) == news(report)) return;
  if (report.refused_norm) script_.norm_limit.refusal.reset();
  link_.out().send(kCoordinator, *(reported_ = std::move(report)));
}

// ---- between two steps ----

std::optional<Action> ScriptLoop::merge() {
  if (doing_ == Action::Merge) return doing_;
  if (rounds_.advance())
    return script_.merger.has_tasks() ? std::optional(Action::Merge) : std::nullopt;
  const std::string why =
      "the model is not finite after a local step; lower the learning rate, or train without "
      "--merge";
  link_.out().send(kCoordinator, protocol::Failed{ExitCode::Failed, why});
  link_.stop(ExitCode::Failed, why);
  return Action::Over;
}

// Returns what the script must do before anything else.
std::optional<Action> ScriptLoop::pending_action() {
  if (link_.ending()) return Action::Over;
  if (doing_ != Action::Wait) return doing_;
  rounds_.withdraw_step();
  if (const auto action = merge()) return action;
  const bool is_base = script_.position.weights == script_.merger.id();
  script_.base_role = is_base ? BaseRole::Source : BaseRole::None;
  if (link_.wants_save()) return Action::Snapshot;
  if (const auto snapshot = transfer_.wanted_snapshot()) return snapshot;
  if (!transfer_.has_delivery() || loop_->has_ended) return std::nullopt;
  const std::optional<StateTransfer::Delivery> delivery = transfer_.hand_over();
  return delivery ? restore(delivery->replica, delivery->round) : Action::Wait;
}

Action ScriptLoop::restore(const Replica& replica, std::uint64_t round) {
  Merger& merger = script_.merger;
  if (!replica.model && (replica.base == 0 || replica.base != merger.id())) {
    merger.reset();  // The report says so, and the coordinator then sends the model too.
    script_.make_private();
    rounds_.release(round);
    return Action::Wait;
  }
  script_.base_role = !replica.model      ? BaseRole::Source
                      : replica.base != 0 ? BaseRole::Target
                                          : BaseRole::None;
  merger.reset(replica.base != 0 ? replica.base : merger.id());
  restoring_ = replica;
  rounds_.restore(replica.position, round);
  return Action::Restore;
}

// Merges the local steps so far, and then abandons all rounds. It returns null when that is done.
std::optional<Action> ScriptLoop::wind_down() {
  rounds_.cut();
  if (const auto action = pending_action()) return action;
  if (rounds_.has_unmerged_steps()) return Action::Wait;
  rounds_.abandon(0);
  return std::nullopt;
}

Action ScriptLoop::answer(Action action) {
  if (action == Action::Restore) loop_.reset();  // The old loop does not fit the new position.
  report();
  const bool needs_done =
      action == Action::Merge || is_snapshot(action) || action == Action::Restore;
  if (needs_done && std::exchange(doing_, action) != action) doing_since_ = now();
  script_.is_behind = action == Action::Behind || (script_.is_behind && action != Action::Restore);
  return action;
}

Action ScriptLoop::next(std::uint64_t epoch, std::uint64_t until, std::uint64_t sync_step) {
  loop_ = {.epoch = epoch, .until = until, .sync_step = sync_step};
  if (!script_.is_behind) script_.position.epoch = epoch;
  script_.epoch_end = until;
  const std::optional<protocol::EpochOver>& over = orders_.over;
  const bool is_over = over && over->epoch == epoch && over->until == until;
  if (!is_over && !transfer_.has_delivery()) rounds_.release(orders_.roll_call);
  report();
  const bool is_flushed = !rounds_.empty() && rounds_.released() < orders_.flush;
  if (const auto action = is_flushed ? wind_down() : pending_action()) return answer(*action);
  if (const auto order = std::exchange(orders_.idle, std::nullopt); order && rounds_.empty()) {
    script_.assignment = {.rule = order->rule, .audit = order->audit};
    return answer(order->action);
  }
  if (is_over) return answer(over->run_epoch > epoch ? Action::Behind : Action::Return);
  if (script_.is_behind) rounds_.abandon(0);  // A round may have crossed the report that says so.
  if (sync_step > 0 && script_.position.step >= sync_step && rounds_.empty())
    return answer(Action::Return);
  return answer(rounds_.begin_step(until));
}

Action ScriptLoop::flush() {
  if (!loop_) return Action::Return;
  rounds_.withdraw_step();
  rounds_.cut();
  if (link_.ending()) return Action::Over;
  if (const auto action = merge()) return answer(*action);
  return answer(rounds_.has_unmerged_steps() ? Action::Wait : Action::Return);
}

Action ScriptLoop::finish(bool is_valid) {
  if (!loop_ || !loop_->has_ended) {
    // A script that fails while it loads weights has an invalid mix of old and new ones.
    const bool merges = doing_ == Action::Merge;
    if (merges && script_.merger.task().kind <= MergeTask::Kind::Adopt) {
      script_.merger.reset();
    } else if (merges || doing_ == Action::Restore) {
      link_.stop(ExitCode::Failed, "the script has failed while it loaded the model");
    }
    doing_ = Action::Wait;
    if (!is_valid) rounds_.abandon(0);
  }
  const Loop last = loop_.value_or(Loop{script_.position.epoch});
  loop_ = {last.epoch, last.until, true, is_valid, last.sync_step};
  rounds_.withdraw_step();
  return answer(wind_down().value_or(Action::Wait));
}

void ScriptLoop::done(Replica snapshot) {
  const Action action = std::exchange(doing_, Action::Wait);
  restoring_ = {};
  if (link_.ending()) return;
  if (is_snapshot(action)) give_replica(action, std::move(snapshot));
  report();
}

// Only the tasks of a round are its overhead. Those of a barrier are rare.
void ScriptLoop::end_task(double base_norm, std::uint64_t hash, std::uint64_t optimizer_hash) {
  if (std::exchange(doing_, Action::Wait) != Action::Merge || link_.ending()) return;
  if (rounds_.has_unmerged_steps()) rounds_.count_overhead(now() - doing_since_);
  script_.merger.base_norm = base_norm;
  script_.merger.end_task(hash);
  if (optimizer_hash != 0) script_.position.optimizer = optimizer_hash;
  report();
}

void ScriptLoop::give_replica(Action snapshot, Replica replica) {
  PACELINE_CHECK(rounds_.is_settled(), "a replica is the state between two steps");
  replica.position = script_.position;
  if (script_.base_role == BaseRole::Source) {
    replica.base = replica.position.weights;
  } else if (replica.base != 0) {
    replica.base = script_.merger.has_tasks() ? 0 : script_.merger.id();
  }
  transfer_.give(snapshot, replica);
  if (!link_.wants_save() || snapshot != Action::Snapshot) return;
  const std::optional<Replica>& backup = transfer_.backup();
  if (backup && count_of(backup->position.trained) > count_of(replica.position.trained))
    replica = *backup;
  link_.save({core::Save::When::Running, to_checkpoint(replica, options_.script, options_.seed)});
}

// ---- in a step ----

Outcome ScriptLoop::await_mean() {
  GradientStepper* const step = rounds_.gradient_step();
  return step ? step->await_mean() : Outcome::Failed;
}

void ScriptLoop::end_step(std::vector<float> sample) {
  rounds_.end_step(std::move(sample));
  report();
}

void ScriptLoop::abort_step() {
  rounds_.abort_step();
  report();
}

}  // namespace paceline::lockstep
