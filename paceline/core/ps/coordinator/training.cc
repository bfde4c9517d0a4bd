#include "paceline/core/ps/coordinator/training.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/ps/coordinator/failure_detector.h"
#include "paceline/core/ps/coordinator/split_batches.h"
#include "paceline/core/ps/decision_json.h"

namespace paceline::core::ps {
namespace {

constexpr Duration kLastPushDeadline = std::chrono::seconds(3);  // after a goodbye
// The last merge waits so long for the workers. After a stop a person waits, or a machine goes
// away.
constexpr Duration kLastMergeIfComplete = std::chrono::seconds(60);
constexpr Duration kLastMergeIfStopped = std::chrono::seconds(5);

}  // namespace

Training::Training(Parts parts, RunState state)
    : options_(parts.options),
      out_(parts.out),
      roster_(parts.roster),
      strategy_(parts.strategy),
      log_(parts.log),
      evaluations_(parts.evaluations),
      checkpointer_(parts.checkpointer),
      metrics_(parts.metrics),
      version_(state.version),
      ledger_(std::move(state.ledger)),
      slots_(roster_.slots()),
      assignment_(
          options_.split_batches
              ? make_split_batches({options_, out_, strategy_, roster_, ledger_, metrics_.stats()})
              : make_assignment(options_, strategy_, roster_, slots_, ledger_, state.superstep)),
      rounds_({options_, out_, strategy_, roster_, slots_, ledger_, *assignment_, metrics_.stats()},
              std::move(state.workers)),
      pushes_(std::move(state.pushes)),
      rule_(options_),
      quarantine_({out_, metrics_.stats(), roster_, ledger_}, options_.samples == 0),
      staffed_at_(out_.now()) {
  metrics_.stats().model.parameter_count = roster_.parameter_count();
  metrics_.training_began(ledger_, roster_.dataset_size());
  checkpointer_.start(ledger_.applied_count());
  out_.log(Level::Info, cat("training begins: ", roster_.ready_count(), " workers, ",
                            options_.servers, " servers, ", roster_.parameter_count(),
                            " parameters, ", ledger_.samples(), " ", options_.unit()));
  if (const auto& policy = state.policy) {
    rule_.restore(*policy, version_);
    feed(sync::Resumed{{policy->superstep, Duration{policy->transfer_nanoseconds}}});
  }
  if (strategy_.is_auto() && strategy_.has_open_rounds()) {
    tuner_.emplace(out_.now());
    feed(sync::Planned{strategy_.local_steps()});
  }
}

void Training::start(const std::optional<Stop>& stop) {
  const bool has_unmerged_steps = strategy_.has_local_steps() && ledger_.leased_count() > 0;
  if (stop && !has_unmerged_steps) return end(*stop);
  if (options_.evaluation.stop_at_target && metrics_.stats().target_reached) {
    return end({ExitCode::Ok, "the target accuracy is reached"});
  }
  // The workers join by id, so the batches of the first superstep go out in that order.
  for (WorkerId id{0}; id.value < slots_.size(); ++id.value) {
    if (roster_.is_ready(id)) enter_policy(id);
  }
  count_postponed();
  if (stop) end_after_merge(*stop);
}

void Training::resize(std::uint32_t workers) {
  slots_.resize(workers);
  rounds_.resize(workers);
}

// ---- the policy decides ----

// A decision may cause further events, for instance if no samples are left for a released worker.
// These wait for their turn.
void Training::feed(Event what) {
  events_.push_back(std::move(what));
  if (events_.size() > 1) return;
  for (; !events_.empty() && !ending_; events_.pop_front()) {
    const sync::Event event{out_.now(), events_.front()};
    metrics_.policy_sees(event);
    carry_out(event, strategy_.policy().step(event));
  }
  events_.clear();
  const std::optional<Time> at = strategy_.policy().wakes_at();
  if (!at || wakes_at_ == at || ending_) return;
  wakes_at_ = at;
  out_.emit(SetTimer{TimerId::Policy, *at});
}

void Training::wake_policy() {
  wakes_at_.reset();
  feed(sync::Waited{});
}

void Training::carry_out(const sync::Event& event, const sync::Decision& decision) {
  protocol::Decide decide;
  const bool has_updates = !decision.apply.empty();
  for (const sync::Apply& update : decision.apply) apply(update, decide);
  note_contributions(decision);
  for (const PushId& push : decision.drop) {
    drop(push, decide);
    ++metrics_.stats().pushes.dropped;
    out_.send(worker_node(push.worker), protocol::Dropped{push});
  }
  for (const WorkerId worker : decision.cancel) cancel(worker, decide);
  if (pushes_.size() == 0) ledger_.begin_superstep();  // Nobody owes a push, so this is a barrier.
  for (const WorkerId worker : decision.release) release(worker, decide);
  if (has_updates && evaluations_.is_due(ledger_.applied_count()) && roster_.evaluator().in &&
      !evaluations_.is_full()) {
    ask_evaluation(decide, false);
  }
  if (has_updates && checkpointer_.is_due(ledger_.applied_count())) {
    checkpointer_.begin(decide, version_, progress());
  }
  if (options_.recording.decisions) {
    out_.emit(Record{Record::File::Decisions, to_json(event, decision, version_)});
  }
  publish(std::move(decide));

  for (const WorkerId worker : decision.release) {
    if (slots_[worker] == SlotState::Computing) rounds_.send_lease(worker);
  }
  for (const WorkerId worker : decision.flush) flush(worker);
  // After an open round, the next one is offered with the flush.
  for (const WorkerId worker : decision.release) {
    if (slots_[worker] == SlotState::Computing && !strategy_.has_open_rounds() && !last_merge_) {
      rounds_.offer_next(worker);
    }
  }
  if (has_updates && tuner_) tune();
  recall_drained();
  if (!ledger_.is_done()) return;
  if (options_.samples > 0) return end({ExitCode::Ok, "every sample of the budget is applied"});
  ledger_.extend(roster_.epochs());
  recall_drained();
}

void Training::apply(const sync::Apply& update, protocol::Decide& decide) {
  std::vector<PendingPush> pushes;
  pushes.reserve(update.pushes.size());
  for (const PushId& id : update.pushes) {
    std::optional<PendingPush> push = pushes_.remove(id);
    PACELINE_CHECK(push && push->is_complete(), "a policy applies a push that is complete, once");
    pushes.push_back(std::move(*push));
  }
  // The servers sum in the order of the batches, so the result does not depend on who computed
  // which.
  std::ranges::sort(pushes, {},
                    [](const PendingPush& push) { return std::pair(push.first.begin, push.id); });
  if (!strategy_.code()) leave_out_outliers(pushes, decide);
  if (pushes.empty()) return;
  const double lr = metrics_.stats().lr = scheduled_lr(options_, ledger_);
  decide.updates.push_back(
      rule_.make(pushes, assignment_->weigh(pushes),
                 {.version = version_,
                  .samples_applied = ledger_.applied_count(),
                  .lr = lr,
                  .workers = roster_.ready_count() + slots_.count(SlotState::Away),
                  .is_outer = strategy_.has_local_steps(),
                  .has_workers_optimizers = roster_.has_workers_optimizers()}));
  metrics_.applied(pushes, assignment_->settle(pushes), version_);
  metrics_.set_progress(++version_, ledger_);
  if (tuner_) tuner_->count_merge();
  quarantine_.settled(pushes);
}

void Training::leave_out_outliers(std::vector<PendingPush>& pushes, protocol::Decide& decide) {
  const auto measure =
      strategy_.has_local_steps() ? Guard::Measure::Change : Guard::Measure::Gradient;
  for (const PendingPush& push : quarantine_.screen(measure, pushes)) {
    assignment_->give_back(push.trained);
    assignment_->give_back(push.failed);
    decide.drop.push_back(push.id);
    ++metrics_.stats().pushes.dropped;
    out_.send(worker_node(push.id.worker), protocol::Dropped{push.id});
  }
}

// This runs before the samples of dropped pushes return to the ledger.
void Training::note_contributions(const sync::Decision& decision) {
  const bool is_supplied = ledger_.has_free();
  if (is_supplied && !decision.apply.empty()) metrics_.stats().supplied_until = out_.now();
  for (const sync::Apply& update : decision.apply) {
    for (const PushId& push : update.pushes) metrics_.contributed(push.worker, is_supplied);
  }
  for (const PushId& push : decision.drop) {
    if (pushes_.find(push) != nullptr) metrics_.contributed(push.worker, is_supplied);
  }
  for (const WorkerId worker : decision.cancel) metrics_.contributed(worker, is_supplied);
}

void Training::drop(const PushId& id, protocol::Decide& decide) {
  const std::optional<PendingPush> push = pushes_.remove(id);
  if (!push) return;
  assignment_->give_back(push->trained);
  assignment_->give_back(push->failed);
  decide.drop.push_back(id);
}

// The worker comes back into the policy when it asks for its next round.
void Training::cancel(WorkerId id, protocol::Decide& decide) {
  slots_.apply(id, SlotEvent::Cancel, out_.now());
  const PushId push = rounds_[id].push(id);
  drop(push, decide);
  rounds_.take_back(id);
  ++rounds_[id].next_step;
  metrics_.cancelled(id);
  out_.send(worker_node(id), protocol::Dropped{push, true});
}

void Training::release(WorkerId id, protocol::Decide& decide) {
  WorkerRounds& worker = rounds_[id];
  if (std::exchange(worker.is_in_flight, false)) {  // It has its samples and its parameters.
    slots_.apply(id, SlotEvent::Release, out_.now());
    metrics_.released(id, {});
    return rounds_.resume(id);
  }
  if (last_merge_ && !(worker.next && has_unpushed_steps(id))) {
    // The worker may still push a round that it began in the background, but its samples are gone.
    const PushId next{id, worker.incarnation, worker.next_step};
    if (rounds_.take_back(id)) {
      decide.drop.push_back(next);
      out_.send(worker_node(id), protocol::Dropped{next});
    }
    return drain(id);
  }
  if (!rounds_.supply(id)) return drain(id);
  slots_.apply(id, SlotEvent::Release, out_.now());
  metrics_.released(id, rounds_.background_time(id));
  rounds_.begin(id);
  const PushId push = rounds_[id].push(id);
  pushes_.expect({.id = push,
                  .version = version_,
                  .samples_applied = ledger_.applied_count(),
                  .holders = ServerSet(options_.servers),
                  .first = {.planned = worker.samples.batches().front().planned}});
  decide.recipients.push_back({worker_node(id), push.incarnation, push.step});
}

void Training::flush(WorkerId id) {
  if (slots_[id] != SlotState::Computing || rounds_[id].is_flushed(rounds_[id].current)) return;
  rounds_.flush(id);
  if (!last_merge_) rounds_.offer_next(id);
}

void Training::tune() {
  const std::uint64_t steps = strategy_.local_steps();
  const auto proposal = tuner_->propose(out_.now(), steps, rounds_.max_local_steps());
  if (!proposal) return;
  const bool is_limited = proposal->is_limited && options_.samples > 0;
  const std::string waited = cat(fixed(100 * proposal->wait_share, 1), " % of the time");
  if (is_limited && proposal->is_first_limit) {
    out_.log(Level::Warning,
             cat("the network is the limit: workers wait ", waited, " for it. More than ",
                 proposal->limit, " local steps would leave too few merges. ",
                 advice_for_slow_network(options_.compression)));
  }
  if (proposal->local_steps == steps) return;
  RunStats& stats = metrics_.stats();
  stats.local_steps = proposal->local_steps;
  stats.local_steps_reason =
      cat("workers waited ", waited, " for the network",
          is_limited ? "; the network is the limit: more would leave too few merges" : "");
  out_.log(Level::Info, cat("local steps between two merges: ", stats.local_steps, " instead of ",
                            steps, "; ", stats.local_steps_reason));
  strategy_.tune(proposal->local_steps);
  feed(sync::Planned{proposal->local_steps});
}

// ---- numbered decisions ----

protocol::RunProgress Training::progress() const {
  const sync::State state = strategy_.policy().state();
  protocol::PolicyState policy{state.superstep, static_cast<std::uint64_t>(state.transfer.count())};
  rule_.save(policy);
  protocol::RunProgress progress = ledger_.progress(policy);
  progress.local_steps = strategy_.local_steps();
  return progress;
}

void Training::publish(protocol::Decide decide) {
  if (decide.updates.empty() && decide.drop.empty() && decide.recipients.empty()) return;
  decide.progress = progress();
  const protocol::Decide& numbered = log_.publish(std::move(decide), out_);
  for (const protocol::Recipient& each : numbered.recipients) {
    if (each.node.role != Role::Worker || !roster_.caches_model({each.node.index})) continue;
    out_.send(each.node,
              protocol::CommitMarker{version_, numbered.progress, strategy_.local_steps()});
  }
}

void Training::checkpoint(std::optional<WorkerId> except) {
  protocol::Decide decide;
  checkpointer_.begin(decide, version_, progress(), except);
  publish(std::move(decide));
}

void Training::ask_evaluation(protocol::Decide& decide, bool is_last) {
  const protocol::Evaluate question = evaluations_.ask(
      {.at = metrics_.since_start(), .version = version_, .samples = ledger_.applied_count()},
      is_last);
  decide.recipients.push_back({kEvaluator, 0, question.number});
  out_.send(kEvaluator, question);
}

void Training::evaluate_last() {
  protocol::Decide decide;
  ask_evaluation(decide, true);
  publish(std::move(decide));
}

// ---- what the servers report ----

bool Training::take(std::uint32_t server, const protocol::Held& held) {
  const WorkerId id = held.push.worker;
  PendingPush* const push = pushes_.find(held.push);
  if (ending_) return false;
  if (push == nullptr) {
    if (pushes_.orphans().note(held.push)) publish({.drop = {held.push}});
    return false;
  }
  if (rounds_[id].is_in_flight) {
    pushes_.postpone(server, held);
    return false;
  }
  if (!push->hold(server)) return false;
  slots_.apply(id, SlotEvent::Push, out_.now());
  rounds_.take_pushed(*push, held);
  const protocol::Round& round = rounds_[id].current;
  const std::uint64_t steps =
      steps_in(push->trained, std::max<std::uint64_t>(round.batch * round.partitions, 1));
  metrics_.pushed(id, std::max<std::uint64_t>(steps, 1));
  if (push->trained.empty()) {
    note_empty(held.push);
  } else {
    empty_.count = 0;
  }
  feed(sync::Pushed{held.push});
  if (is_leaving(id)) dismiss(id);
  return true;
}

void Training::count_postponed() {
  for (const auto& [key, held] : pushes_.take_postponed()) take(key.second, held);
}

// If no gradient comes any more, the run ends with the model as it is.
void Training::note_empty(const PushId& push) {
  std::string problem = metrics_.last_problem(push.worker);
  if (problem.empty()) problem = "it did not say why";
  ++metrics_.stats().pushes.failed;
  out_.log(Level::Warning,
           cat("worker ", push.worker, " has no gradient at its step ", push.step, ": ", problem));
  // One broken machine must not end a run that another machine can go on with.
  const auto is_here = [&](WorkerId id) { return !roster_.is_remote(id); };
  if (!is_here(push.worker) && std::ranges::any_of(roster_.ready_workers(), is_here)) return;
  if (empty_.count++ == 0) empty_.first_problem = std::move(problem);
  if (empty_.count < 10 + 2 * std::uint64_t{slots_.size()}) return;
  end({ExitCode::Failed, cat("the last ", empty_.count,
                             " pushes had no gradient; the first: ", empty_.first_problem)});
}

void Training::postpone(Duration time) {
  staffed_at_ += time;
  for (auto& [worker, since] : leaving_) since += time;
  if (last_merge_) last_merge_->until += time;
}

// ---- what the workers report ----

void Training::take(WorkerId id, const protocol::Progress& progress, Duration took) {
  // A worker that was idle has waited for a coordinator or for samples. More steps would not help.
  if (!std::exchange(rounds_[id].was_idle, false) && tuner_) {
    tuner_->observe(took, duration_of(progress.waited_nanoseconds));
  }
  if (!note_steps(id, progress.step, progress.local_steps, progress.samples, took)) return;
  metrics_.stepped(id, took, progress.loss);
  const protocol::Round& round = rounds_[id].current;
  if (progress.step == round.step) assignment_->observe(id, round.batch, took);
}

// False: the report is no news.
bool Training::note_steps(WorkerId id, Step round, std::uint64_t steps, std::uint64_t used,
                          Duration took) {
  WorkerRounds& worker = rounds_[id];
  if (!worker.note(round, steps, used)) return false;
  const bool is_current = slots_[id] == SlotState::Computing && round == worker.current.step;
  if (is_current && strategy_.has_open_rounds()) feed(sync::Stepped{id, steps, took});
  if (!rounds_.top_up(id)) return true;
  // A worker that has missed its flush never runs out of samples, so it would never ask.
  if (is_current) rounds_.repeat_flush(id);
  rounds_.send_lease(id);
  return true;
}

void Training::take(WorkerId id, const protocol::Ask& ask) {
  const WorkerRounds& worker = rounds_[id];
  if (rounds_.is_in_round(id)) {
    note_steps(id, ask.step, ask.local_steps, ask.samples, {});
    rounds_.resume(id);  // The repeated lease may say that samples have become free.
    rounds_.repeat(id, ask.step);
  }
  if (slots_[id] != SlotState::Cancelled) return;
  if (ask.step < worker.next_step) {  // It has not heard of the cancellation.
    out_.send(worker_node(id),
              protocol::Dropped{{id, ask.incarnation, worker.next_step - 1}, true});
  } else if (!ending_) {
    enter_policy(id);
  }
}

// ---- who comes and goes ----

void Training::join(WorkerId id) {
  if (ending_) return;
  rounds_[id] = {};
  enter_policy(id);
}

void Training::enter_policy(WorkerId id) {
  if (strategy_.is_spare(id)) {
    metrics_.stats().workers[id.value].state = WorkerStats::State::SitsOut;
    return;
  }
  slots_.apply(id, SlotEvent::Join, out_.now());
  feed(sync::Joined{id});
}

// The worker has no samples, so the policy must not wait for it.
void Training::drain(WorkerId id) {
  slots_.apply(id, SlotEvent::Drain, out_.now());
  rounds_[id].next.reset();  // With later samples it begins from the merged model.
  rounds_[id].was_idle = true;
  metrics_.drained(id);
  feed(sync::Left{id});
}

void Training::recall_drained() {
  if (slots_.count(SlotState::Drained) == 0 || !ledger_.has_free() || last_merge_) return;
  for (WorkerId id{0}; id.value < slots_.size() && slots_.count(SlotState::Drained) > 0;
       ++id.value) {
    if (!ending_ && slots_[id] == SlotState::Drained && rounds_.has_more_for(id)) enter_policy(id);
  }
}

bool Training::awaits_last_push(WorkerId id, const protocol::Goodbye& goodbye) {
  const bool has_steps = !strategy_.has_local_steps() || rounds_[id].samples.used() > 0;
  if (ending_ || !goodbye.has_pushed || slots_[id] != SlotState::Computing || !has_steps)
    return false;
  leaving_[id] = out_.now();
  return true;
}

void Training::dismiss(WorkerId id) {
  if (roster_.leave(id, out_.now())) leave(id, Departure::Orderly);
}

void Training::leave(WorkerId id, Departure departure) {
  const bool has_begun = leaving_.erase(id) == 0;  // its current round
  const SlotState state = slots_[id];
  if (state == SlotState::Away) return;  // It came back, but not as far as into the policy.
  WorkerRounds& worker = rounds_[id];
  const bool is_in_batch = departure == Departure::Lost && rounds_.is_in_round(id);
  const bool is_in_policy = state == SlotState::Computing || state == SlotState::Waiting;
  const bool keeps_slot = is_in_policy && departure == Departure::Lost &&
                          strategy_.policy().reserves_slots() &&
                          assignment_->replaces_lost_workers() && roster_.machines().is_present(id);
  slots_.apply(id, keeps_slot ? SlotEvent::Lose : SlotEvent::Leave, out_.now());
  metrics_.left(id, roster_.count() > 0);
  if (ending_) return;

  protocol::Decide decide;
  const std::uint64_t leased = ledger_.leased_count();
  const std::uint64_t begun =
      worker.samples.used() + (is_in_batch ? assignment_->step_size(id) : 0);
  const bool owes_push = std::exchange(worker.is_in_flight, false) || state == SlotState::Computing;
  PushId push = rounds_[id].push(id);
  if (owes_push) drop(push, decide);
  ++push.step;  // It may have pushed the round that it began in the background.
  if (rounds_.take_back(id) && state != SlotState::Computing) decide.drop.push_back(push);
  if (const std::uint64_t freed = leased - ledger_.leased_count(); has_begun && freed > 0) {
    metrics_.stats().samples.again.worker += std::min(freed, begun);
    if (owes_push) ++metrics_.stats().samples.leases_lost;
  }
  publish(std::move(decide));
  if (is_in_policy && !keeps_slot) ledger_.begin_superstep();
  if (is_in_policy) feed(sync::Left{id, keeps_slot});
  recall_drained();
}

// A lost worker did not come back in time.
void Training::give_up(WorkerId id) {
  slots_.apply(id, SlotEvent::GiveUp, out_.now());
  ledger_.begin_superstep();
  feed(sync::Left{id});
  recall_drained();
}

// With local steps nobody waits for another worker's push. But at the end of an epoch the drained
// workers wait for the samples of a host that is cut off.
bool Training::waits_for(std::span<const WorkerId> workers) const {
  if (options_.samples == 0 && slots_.count(SlotState::Drained) > 0) return true;
  if (strategy_.has_local_steps() || ending_) return false;
  std::uint32_t computing = 0;
  for (const WorkerId id : workers) {
    if (roster_.is_remote(id)) return false;  // Its network may only be busy.
    if (slots_[id] == SlotState::Computing) ++computing;
  }
  return computing == slots_.count(SlotState::Computing) && slots_.count(SlotState::Waiting) > 0;
}

void Training::tick(ExitCode failure) {
  const Time now = out_.now();
  for (const auto& [id, since] : std::map(leaving_)) {
    if (now - since > kLastPushDeadline) dismiss(id);
  }
  if (ending_) return;
  for (const auto& [id, since] : std::map(slots_.away())) {
    if (now - since > options_.timeouts.slot || !roster_.machines().is_present(id)) give_up(id);
  }
  if (const Duration alone = now - roster_.empty_since();
      roster_.count() == 0 && alone > options_.timeouts.workers) {
    end({failure, cat("no worker is left since ", seconds_text(alone))});
  }
  watch_the_quarantine(failure);
  if (now - staffed_at_ > options_.timeouts.workers + options_.timeouts.start) {
    end({failure, cat("no worker has reached all servers for ", seconds_text(now - staffed_at_),
                      "; check the network between the machines, and resume")});
  }
}

// The worker that is held back counts as awaited. Another awaited one may be starting again.
void Training::watch_the_quarantine(ExitCode failure) {
  if (roster_.ready_count() > 0) staffed_at_ = out_.now();
  const bool may_come =
      roster_.awaited_count() > 1 && out_.now() - staffed_at_ <= options_.timeouts.workers;
  if (roster_.ready_count() > 0 || may_come || quarantine_.release_all()) return;
  end({failure, cat("only ", name_of(metrics_.stats(), roster_.machines().main()),
                    " is left, and its gradients cannot be right; resume the run on another "
                    "machine")});
}

// ---- the end ----

void Training::end(Stop reason) {
  if (!ending_) ending_ = std::move(reason);
}

// Local steps are only in the worker's own model until they are pushed.
void Training::end_after_merge(Stop reason) {
  if (ending_ || !strategy_.has_local_steps()) return end(std::move(reason));
  const bool is_complete = reason.exit_code == ExitCode::Ok;
  Time until = out_.now() + (is_complete ? kLastMergeIfComplete : kLastMergeIfStopped);
  if (last_merge_) until = std::min(until, last_merge_->until);
  last_merge_ = {std::move(reason), until, Reminder(out_.now())};
  for (WorkerId id{0}; id.value < slots_.size(); ++id.value) rounds_.flush_all(id);
}

// A run without a budget ends when the program of its main worker ends. That news may overtake the
// news of the program's last step, so the run waits until this worker says goodbye.
bool Training::has_unpushed_steps(WorkerId id) const {
  const LeasedSamples& samples = rounds_[id].samples;
  const bool has_ended = options_.samples == 0 && id == roster_.machines().main() &&
                         last_merge_->reason.exit_code == ExitCode::Ok;
  return samples.used() > 0 || (has_ended && samples.first() > 0);
}

// Workers that have nothing to push, or are late, leave the policy. Then the policy applies the
// pushes of the others.
void Training::advance_last_merge() {
  while (last_merge_ && !ending_) {
    if (slots_.count(SlotState::Computing) + slots_.count(SlotState::Away) == 0)
      return end(last_merge_->reason);
    for (const WorkerId id : slots_.all(SlotState::Computing)) {
      if (!has_unpushed_steps(id) || out_.now() >= last_merge_->until) continue;
      if (!last_merge_->reminder.is_due(out_.now())) return;
      return out_.log(Level::Warning,
                      cat("waiting for the last steps of worker ", id, ", for up to ",
                          seconds_text(last_merge_->until - out_.now())));
    }
    WorkerId id{slots_.size() - 1};
    while (slots_[id] != SlotState::Computing && slots_[id] != SlotState::Away) --id.value;
    if (slots_[id] == SlotState::Away) {
      give_up(id);
      continue;
    }
    if (const std::uint64_t used = rounds_[id].samples.used(); used > 0) {
      out_.log(Level::Warning, cat("worker ", id, " is late: the saved model lacks its last ", used,
                                   " ", options_.unit()));
    }
    const PushId push = rounds_[id].push(id);
    protocol::Decide decide;
    drop(push, decide);
    rounds_.take_back(id);
    publish(std::move(decide));
    out_.send(worker_node(id), protocol::Dropped{push});
    drain(id);
  }
}

}  // namespace paceline::core::ps
