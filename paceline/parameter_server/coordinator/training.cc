#include "paceline/parameter_server/coordinator/training.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/parameter_server/decision_json.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kLastPushDeadline = std::chrono::seconds(3);  // after a goodbye
constexpr Duration kMissedHeartbeat = std::chrono::seconds(2);

bool applies_several_pushes(const protocol::Decide& decide) {
  return decide.updates.size() > 1 ||
         (decide.updates.size() == 1 && decide.updates.front().pushes.size() > 1);
}

bool is_barrier(const sync::Decision& decision) {
  return decision.apply.size() > 1 ||
         (decision.apply.size() == 1 && decision.apply.front().pushes.size() > 1);
}

// Only a policy that allows merging decides several pushes together. It drops and cancels nothing.
void append_decision(sync::Decision& all, const sync::Decision& next) {
  PACELINE_CHECK(next.drop.empty() && next.cancel.empty(),
                 "merged decisions only apply and release");
  all.apply.insert(all.apply.end(), next.apply.begin(), next.apply.end());
  all.release.insert(all.release.end(), next.release.begin(), next.release.end());
}

// A drained worker is done only if no samples are free. Otherwise it waits for another worker.
core::WorkerStats::State drained_state(WorkerId id, const Ledger& ledger,
                                       const Assignment& assignment) {
  using State = core::WorkerStats::State;
  return ledger.has_free() || assignment.must_wait(id) ? State::Waiting : State::Done;
}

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
      assignment_(make_assignment({options_, out_, strategy_, roster_, slots_, metrics_.stats(),
                                   ledger_, leases_, costs_, main_loop_},
                                  state.superstep)),
      leases_({strategy_, roster_, *assignment_}, std::move(state.workers)),
      pushes_(std::move(state.pushes)),
      quarantine_({out_, metrics_.stats(), roster_, ledger_}, options_.samples == 0),
      guard_({options_, out_, roster_, ledger_, update_rule_, strategy_.policy(), metrics_.stats()},
             state.policy.value_or(protocol::PolicyState{}).guard),
      last_ready_at_(out_.now()) {
  metrics_.stats().model.parameter_count = roster_.parameter_count();
  metrics_.stats().model.table_floats = roster_.parameter_count() - dense_count(roster_.tensors());
  metrics_.training_began(ledger_, roster_.dataset_size());
  checkpointer_.start(ledger_.applied_units());
  out_.log(core::Level::Info,
           cat("training begins: ", roster_.ready_count(), " workers, ", options_.servers,
               " servers, ", roster_.parameter_count(), " parameters, ",
               ledger_.in_units(ledger_.samples()), " ", options_.unit()));
  if (strategy_.splits_data())
    regrouping_.emplace(Regrouping::Parts{options_, out_, roster_, strategy_, metrics_.stats()});
  if (const auto& policy = state.policy) {
    update_rule_.resume(policy->behind, version_);
    feed(sync::Resumed{policy->superstep});
  }
}

void Training::start(const std::optional<core::Stop>& stop) {
  if (stop) return end(*stop);
  if (options_.evaluation.stop_at_target && metrics_.stats().target_reached) {
    return end({ExitCode::Ok, "the target accuracy is reached"});
  }
  if (metrics_.stats().model.has_stopped_early) return stop_early();
  // The workers join by id, so the batches of the first superstep go out in that order.
  std::vector<WorkerId> workers = roster_.ready_workers();
  // A round may be full before all have joined, and a step in flight would then become stale.
  if (guard_.is_synchronous())
    std::stable_partition(workers.begin(), workers.end(),
                          [&](WorkerId id) { return leases_[id].is_in_flight; });
  for (const WorkerId id : workers) {
    links_.joined(id);
    enter_policy(id);
  }
  for (const auto& [key, held] : pushes_.take_deferred()) take(key.second, held);
}

void Training::resize(std::uint32_t workers) {
  slots_.resize(workers);
  leases_.resize(workers);
}

// ---- the policy decides ----

// A decision may cause further events, for instance if no samples are left for a released worker.
// These wait for their turn.
void Training::feed_together(std::vector<Event> events) {
  events_.push_back(std::move(events));
  if (events_.size() > 1) return;
  for (; !events_.empty() && !ending_; events_.pop_front()) {
    std::vector<Answer> answers;
    for (const Event& what : events_.front()) {
      const sync::Event event{out_.now(), what};
      metrics_.policy_sees(event);
      answers.push_back({event, strategy_.policy().step(event)});
    }
    carry_out(answers);
  }
  events_.clear();
  if (next_group_ && !ending_) regroup();
  if (guard_.needs_policy() && !ending_) make_synchronous();
}

// The order matters. Updates come first, so that released workers start from the new version. Drops
// and cancellations come before releases, so that their samples can go out again at once.
void Training::carry_out(std::span<const Answer> answers) {
  sync::Decision decision = answers.front().decision;
  for (const Answer& next : answers.subspan(1)) append_decision(decision, next.decision);
  protocol::Decide decide;
  const bool has_updates = !decision.apply.empty();
  apply(decision.apply, decide);
  decide.is_barrier =
      applies_several_pushes(decide) &&
      (answers.size() == 1 || std::ranges::any_of(answers, is_barrier, &Answer::decision));
  if (decide.is_barrier) ++metrics_.stats().pushes.barriers;
  note_contributions(decision);
  for (const PushId& push : decision.drop) {
    drop(push, decide);
    ++metrics_.stats().pushes.dropped;
    out_.send(worker_node(push.worker), protocol::Dropped{push});
  }
  for (const WorkerId worker : decision.cancel) {
    cancel(worker, decide);
    metrics_.cancelled(worker);
    const PushId push = leases_[worker].push(worker);
    if (!regrouping_ || !regrouping_->speeds().begin_probe(push, out_.now()))
      tell_cancelled(worker);
  }
  if (guard_.is_returning() && pushes_.size() == 0 && !leases_.has_begun_steps())
    return_to_calm_weights(decide);
  if (has_updates && regrouping_) next_group_ = regrouping_->after_update();
  if (pushes_.size() == 0) ledger_.begin_superstep();  // Nobody owes a push, so this is a barrier.
  for (const WorkerId worker : decision.release) {
    if (!next_group_) release(worker, decide);
  }
  if (has_updates && evaluations_.is_due(ledger_.applied_count()) && roster_.evaluator().in &&
      !evaluations_.is_full()) {
    ask_evaluation(decide, false);
  }
  if (has_updates && !guard_.is_returning() && checkpointer_.is_due(ledger_.applied_units()) &&
      !checkpointer_.defer()) {
    checkpointer_.begin(decide, version_, progress());
  }
  if (options_.recording.decisions) {
    for (const auto& [event, own] : answers)
      out_.emit(core::Record{core::Record::File::Decisions, to_json(event, own, version_)});
  }
  publish(std::move(decide));

  for (const WorkerId worker : decision.release) {
    if (slots_[worker] == SlotState::Computing) send_lease(worker);
  }
  go_on();
}

// Samples are free or settled now, so idle workers may have work again, or the epoch may be over.
void Training::go_on() {
  recall_drained();
  if (!ledger_.is_done()) return;
  if (options_.samples > 0) return end({ExitCode::Ok, "every sample of the budget is applied"});
  ledger_.extend(roster_.epochs());
  recall_drained();
}

void Training::apply(std::span<const sync::Apply> updates, protocol::Decide& decide) {
  std::vector<PendingPush> to_merge;
  for (const sync::Apply& update : updates) {
    std::vector<PendingPush> pushes = take_pushes(update, decide);
    const bool merges = queue_.merges();
    if (!merges)  // The updates follow the order of the batches.
      std::ranges::sort(pushes, {}, [](const PendingPush& push) { return push.first.begin; });
    if (!guard_.is_synchronous()) assignment_->hold_back(pushes);
    do {
      if (merges) {
        std::ranges::move(pushes, std::back_inserter(to_merge));
      } else {
        apply(std::move(pushes), decide);
      }
      pushes = assignment_->take_complete();
    } while (!pushes.empty());
  }
  while (!to_merge.empty()) apply(queue_.take_one_step(to_merge), decide, /*is_merged=*/true);
}

std::vector<PendingPush> Training::take_pushes(const sync::Apply& update,
                                               protocol::Decide& decide) {
  std::vector<PendingPush> pushes;
  pushes.reserve(update.pushes.size());
  for (const PushId& id : update.pushes) {
    std::optional<PendingPush> push = pushes_.remove(id);
    PACELINE_CHECK(push && push->is_complete(), "a policy applies a push that is complete, once");
    pushes.push_back(std::move(*push));
  }
  if (!strategy_.code()) leave_out_outliers(pushes, decide);
  return pushes;
}

void Training::apply(std::vector<PendingPush> pushes, protocol::Decide& decide, bool is_merged) {
  if (pushes.empty()) return;
  // The servers sum in the order of the batches, so the result does not depend on who computed
  // which.
  std::ranges::sort(pushes, {},
                    [](const PendingPush& push) { return std::pair(push.first.begin, push.id); });
  Weights weights = guard_.weigh(*assignment_, pushes);
  weights.is_merged = is_merged;
  decide.updates.push_back(update_rule_.make(pushes, weights, guard_.norms().limit()));
  if (auto stop = guard_.watch(decide.updates.back(), version_ + 1, pushes)) end(std::move(*stop));
  compare_with_one_machine(decide.updates.back());
  metrics_.applied(pushes, assignment_->settle(pushes), version_);
  metrics_.set_progress(++version_, ledger_);
  quarantine_.settled(pushes);
}

// Pushes that still wait come from the unstable weights, so they must be undone too.
void Training::return_to_calm_weights(protocol::Decide& decide) {
  for (PendingPush& push : assignment_->take_early()) apply({std::move(push)}, decide);
  decide.updates.push_back(guard_.restore());
  metrics_.set_progress(++version_, ledger_);
}

// The guard has drained all workers, so none is in the old policy any more.
void Training::make_synchronous() {
  const std::uint64_t superstep = strategy_.policy().superstep();
  strategy_.replace_policy(guard_.make_policy(strategy_.policy()));
  update_rule_.resume(0, version_);
  feed(sync::Resumed{superstep});
}

void Training::compare_with_one_machine(const protocol::Update& update) {
  if (update.weight == 0 || strategy_.splits_data()) return;  // One machine makes the same steps.
  const bool has_whole_batches =
      !roster_.split().is_split() && (update.share < 1 || update.largest < update.weight);
  if (has_whole_batches && strategy_.policy().is_asynchronous()) {
    core::add_reason(
        metrics_.stats().pushes.differences,
        {"policy",
         "the workers have computed whole batches at the same time, on older weights, so "
         "the model may have learned less than on one machine: compare the final losses"});
  } else if (has_whole_batches) {
    metrics_.differs({"whole_batches",
                      "each worker trains whole batches, so the run makes fewer steps than one "
                      "machine. Under --sync elastic_bsp, each batch is a step"});
  } else if ((update.share < 1 || queue_.merges()) &&
             !strategy_.policy().applies_whole_supersteps()) {
    core::add_reason(
        metrics_.stats().pushes.differences,
        {"policy",
         "the policy has applied the gradients one by one, computed on older weights, so "
         "the model may have learned less than on one machine: compare the final losses. "
         "--sync bsp makes the steps of one machine"});
  }
}

void Training::leave_out_outliers(std::vector<PendingPush>& pushes, protocol::Decide& decide) {
  for (const PendingPush& push : quarantine_.check(pushes)) {
    assignment_->give_back(push.trained);
    assignment_->give_back(push.failed);
    decide.drop.push_back(push.id);
    ++metrics_.stats().pushes.dropped;
    out_.send(worker_node(push.id.worker), protocol::Dropped{push.id});
  }
}

// Call it before the samples of dropped pushes return to the ledger. Afterwards a ledger that has
// run out would seem to have free samples.
void Training::note_contributions(const sync::Decision& decision) {
  const bool is_supplied = ledger_.has_free();
  if (is_supplied && !decision.apply.empty()) metrics_.stats().supplied_until = out_.real_time();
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

// The worker comes back into the policy when it asks for its next step.
void Training::cancel(WorkerId id, protocol::Decide& decide) {
  slots_.apply(id, SlotEvent::Cancel, out_.now());
  drop(leases_[id].push(id), decide);
  leases_.take_back(id);
  ++leases_[id].next_step;
}

void Training::tell_cancelled(WorkerId id) {
  out_.send(worker_node(id), protocol::Dropped{leases_[id].push(id), true});
}

// No push of the old groups counts any more. The new groups lease the same samples, and get a new
// policy. The workers keep their incarnations and their views of the model.
void Training::regroup() {
  protocol::Decide decide{.recode = next_group_->coding()};
  for (WorkerId id{0}; id.value < slots_.size(); ++id.value) {
    if (slots_[id] == SlotState::Waiting) {
      slots_.apply(id, SlotEvent::Leave, out_.now());
      metrics_.policy_sees({out_.now(), sync::Left{id}});
    }
    if (slots_[id] == SlotState::Computing) {
      cancel(id, decide);
      metrics_.cancelled(id);
    }
    if (slots_[id] == SlotState::Cancelled) tell_cancelled(id);
  }
  for (const PushId& push : pushes_.ids()) {
    drop(push, decide);
    ++metrics_.stats().pushes.dropped;
    out_.send(worker_node(push.worker), protocol::Dropped{push});
  }
  publish(std::move(decide));
  const std::uint64_t superstep = strategy_.policy().superstep();
  strategy_.regroup(std::move(next_group_));
  leases_.recode();
  feed(sync::Resumed{superstep});
  for (const WorkerId id : roster_.ready_workers()) {
    if (slots_[id] == SlotState::Out) enter_policy(id);
  }
}

void Training::release(WorkerId id, protocol::Decide& decide) {
  WorkerLease& worker = leases_[id];
  const bool is_in_flight = std::exchange(worker.is_in_flight, false);
  const bool has_begun = is_in_flight || worker.begun;
  if (!has_begun && (guard_.holds_workers() || assignment_->must_wait(id))) return drain(id);
  if (!has_begun) leases_.take_back_outdated(id);
  if (!supply(id) && !is_in_flight) return drain(id);
  slots_.apply(id, SlotEvent::Release, out_.now());
  metrics_.released(id);
  const auto& batches = worker.samples.batches();
  deadlines_.released(id, batches.empty() ? 0 : batches.front().begin, out_.now());
  if (is_in_flight) return;  // It has its samples and its parameters.
  worker.incarnation = roster_.incarnation(id);
  worker.step = worker.next_step;
  const PushId push = worker.push(id);
  costs_.released(push, out_.now());
  queue_.released(push);
  if (regrouping_) regrouping_->released(push);
  const UsedWeights newest{version_, ledger_.applied_count()};
  const UsedWeights used = worker.begun.value_or(newest);
  if (worker.passes_ahead > 0) worker.lookahead = lookahead_.terms(id, batches.front());
  pushes_.expect({.id = push,
                  .version = used.version,
                  .samples_applied = used.samples_applied,
                  .is_held = std::vector<bool>(options_.servers),
                  .first = {.planned = batches.front().planned},
                  .released = newest});
  decide.recipients.push_back({worker_node(id), push.incarnation, push.step,
                               compression_.choose(out_.now(), push, strategy_.code(),
                                                   ledger_.is_at_stop(roster_.epochs())),
                               version_ == 0 ? roster_.fingerprint(id) : ""});
}

// A worker that computes ahead needs the samples of this step and of the next one.
bool Training::supply(WorkerId id) {
  const std::uint64_t passes = guard_.holds_workers() ? 0 : lookahead_.passes_per_push(id);
  leases_[id].passes_ahead = passes > 0 ? 2 * passes - 1 : 0;
  leases_[id].lookahead.reset();
  costs_.expect_passes(id, passes);
  return leases_.supply(id);
}

void Training::send_lease(WorkerId id) { out_.send(worker_node(id), leases_.message_for(id)); }

// ---- numbered decisions ----

protocol::RunProgress Training::progress() const {
  return ledger_.progress(
      {strategy_.policy().superstep(), update_rule_.mean_staleness(), guard_.state()});
}

void Training::publish(protocol::Decide decide) {
  if (decide.updates.empty() && decide.drop.empty() && decide.recipients.empty() && !decide.recode)
    return;
  decide.progress = progress();
  queue_.ordered(decide.updates.size());
  const protocol::Decide& numbered = log_.publish(std::move(decide));
  for (const protocol::Recipient& each : numbered.recipients) {
    if (each.node.role != Role::Worker || !roster_.caches_model({each.node.index})) continue;
    reasons_.tell({each.node.index}, each.incarnation);
    out_.send(each.node, protocol::CommitMarker{version_, numbered.progress});
  }
}

void Training::request_checkpoint() {
  if (!checkpointer_.defer()) checkpoint();
}

void Training::checkpoint() {
  protocol::Decide decide;
  checkpointer_.begin(decide, version_, progress());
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
  if (leases_[id].is_in_flight) {
    pushes_.defer(server, held);
    return false;
  }
  queue_.measured(server, core::duration_of(held.update_nanoseconds));
  if (!push->hold(server, held.arrival)) return false;
  queue_.add(held);
  decide_waiting_pushes();
  return true;
}

void Training::decide_waiting_pushes() {
  while (!ending_) {
    const std::vector<protocol::Held> reports = queue_.take_due();
    if (reports.empty()) return;
    std::vector<Event> events;
    events.reserve(reports.size());
    for (const protocol::Held& held : reports) events.emplace_back(accept(held));
    feed_together(std::move(events));
    for (const protocol::Held& held : reports) {
      if (is_leaving(held.push.worker)) dismiss(held.push.worker);
    }
  }
}

// Ends the step of a complete push, and returns the event for the policy.
sync::Pushed Training::accept(const protocol::Held& held) {
  const WorkerId id = held.push.worker;
  PendingPush* const push = pushes_.find(held.push);
  slots_.apply(id, SlotEvent::Push, out_.now());
  leases_.take_pushed(*push, held);
  metrics_.pushed(id);
  deadlines_.pushed(id, out_.now());
  for (const Batch& batch : push->trained.empty() ? push->failed : push->trained) {
    roster_.reach(id, batch.begin + batch.count);
    deadlines_.computed({batch.begin, batch.count});
  }
  time_step(*push);
  if (push->trained.empty()) {
    note_empty(held.push);
  } else {
    empty_.count = 0;
  }
  return {held.push, leases_[id].begun.has_value()};
}

// Under a code, each gradient of a step covers one partition of the superstep.
void Training::time_step(const PendingPush& push) {
  const double share = assignment_->share_of(push.id.worker) *
                       static_cast<double>(count_of(push.trained)) /
                       static_cast<double>(assignment_->step_size() * assignment_->batches());
  note_exchange(push.id, costs_.pushed(push.id, share, out_.now()));
  links_.pushed(push.id.worker, push.arrival);
}

void Training::note_exchange(const PushId& push, std::optional<double> seconds) {
  if (!seconds) return;
  compression_.exchanged(push, *seconds);
  if (regrouping_) regrouping_->speeds().exchanged(push.worker, *seconds, out_.now());
}

// If no gradient comes any more, the run ends with the model as it is.
void Training::note_empty(const PushId& push) {
  ++metrics_.stats().pushes.failed;
  // One broken machine must not end a run that another machine can go on with.
  const auto is_here = [&](WorkerId id) { return !roster_.is_remote(id); };
  if (!is_here(push.worker) && std::ranges::any_of(roster_.ready_workers(), is_here)) return;
  if (empty_.count++ == 0) empty_.first_worker = push.worker;
  if (empty_.count < 10 + 2 * std::uint64_t{slots_.size()}) return;
  end({ExitCode::Failed,
       cat("the last ", empty_.count,
           " pushes had no gradient: ", metrics_.last_problem(empty_.first_worker),
           guard_.norms().has_grown() ? ". Training has diverged. Lower the learning rate" : "")});
}

// ---- what the workers report ----

void Training::take(WorkerId id, const protocol::Ask& ask) {
  const WorkerLease& worker = leases_[id];
  if (slots_[id] == SlotState::Computing && ask.step <= worker.step) {
    leases_.supply(id);  // A worker that reads ahead waits as long as its lease says `more`.
    send_lease(id);
  }
  if (slots_[id] != SlotState::Cancelled) return;
  if (ask.step < worker.next_step) {  // It has not heard of the cancellation.
    out_.send(worker_node(id),
              protocol::Dropped{{id, ask.incarnation, worker.next_step - 1}, true});
  } else if (!ending_) {
    enter_policy(id);
  }
}

void Training::take(WorkerId id, const protocol::Progress& progress) {
  const PushId push{id, progress.incarnation, progress.step};
  const Duration pass = core::duration_of(progress.compute_nanoseconds);
  std::optional<Duration> held_back;
  if (progress.released_nanoseconds) held_back = core::duration_of(*progress.released_nanoseconds);
  note_exchange(push, costs_.reported(push, pass, progress.gradients, held_back));
  if (regrouping_ && regrouping_->speeds().reported(push, pass, out_.now())) tell_cancelled(id);
  links_.pulled(id, progress.pull);
  queue_.reported(push, pass);
}

// ---- who comes and goes ----

void Training::join(WorkerId id) {
  if (ending_) return;
  leases_[id] = {};
  if (regrouping_) regrouping_->speeds().forget(id);  // Its rank may have passed to another host.
  links_.joined(id);
  enter_policy(id);
}

void Training::enter_policy(WorkerId id) {
  if (strategy_.is_spare(id)) {
    slots_.apply(id, SlotEvent::Leave, out_.now());
    metrics_.idle(id);
    return;
  }
  slots_.apply(id, SlotEvent::Join, out_.now());
  metrics_.end_stall(id);
  feed(sync::Joined{id});
}

// An overdue worker is late only if another worker waits. Until then its gradient is still useful.
//
// The main script must see the end of each epoch, and may validate or save for any length of time
// (ADR 23). So while its process answers, the run waits for its overdue step. The other scripts
// probably validate too, and cancelling their steps would not end that wait.
void Training::take_over_from_late_workers() {
  const WorkerId main = roster_.machines().main();
  if (ending_ || !options_.takes_over) return;
  if (!strategy_.policy().allows_takeovers() && !assignment_->must_wait(main)) return;
  if (slots_.count(SlotState::Waiting) + slots_.count(SlotState::Drained) == 0) return;
  if (const auto next = deadlines_.next_after(out_.now()))
    out_.emit(core::SetTimer{core::TimerId::Wake, *next});
  const std::vector<WorkerId> overdue = deadlines_.overdue(out_.now());
  const bool is_main_busy =
      options_.stream_unit == StreamUnit::Batches && std::ranges::binary_search(overdue, main) &&
      !std::ranges::binary_search(roster_.silent(out_.now(), kMissedHeartbeat), main);
  if (is_main_busy) return;
  for (const WorkerId id : overdue) {
    if (is_leaving(id)) {
      dismiss(id);
    } else if (assignment_->may_cancel(id)) {
      take_over(id);
    }
  }
}

// The worker leaves only the policy. It keeps its incarnation, so it needs just one pull to return.
void Training::take_over(WorkerId id) {
  out_.log(core::Level::Info,
           cat("worker ", id, " is late; the others take over its ", options_.unit()));
  deadlines_.missed(id);
  metrics_.begin_stall(id);
  protocol::Decide decide;
  cancel(id, decide);
  tell_cancelled(id);
  publish(std::move(decide));
  feed(sync::Left{id});
}

// The worker has no samples, so the policy must not wait for it.
void Training::drain(WorkerId id) {
  slots_.apply(id, SlotEvent::Drain, out_.now());
  if (!assignment_->must_wait(id)) metrics_.drained(id);
  feed(sync::Left{id});
}

void Training::recall_drained() {
  const bool is_held = guard_.holds_workers();
  for (WorkerId id{0}; id.value < slots_.size() && slots_.count(SlotState::Drained) > 0;
       ++id.value) {
    if (slots_[id] != SlotState::Drained) continue;
    metrics_.stats().workers[id.value].state = drained_state(id, ledger_, *assignment_);
    if (!is_held && !ending_ && leases_.has_step_for(id)) enter_policy(id);
  }
}

// Under BSP the step then counts with the samples that have arrived.
void Training::skip_stranded() {
  const std::vector<Batch> stranded = assignment_->stranded();
  if (!main_loop_.gives_up(!stranded.empty(), out_.now())) return;
  for (const Batch& batch : stranded) {
    ledger_.skip({batch.begin, batch.count});
    metrics_.skipped(batch, leases_[main_loop_.worker()].push(main_loop_.worker()),
                     "only the main worker is left, and its loop has passed their batch");
  }
  metrics_.set_progress(version_, ledger_);
  quarantine_.settled({});
  protocol::Decide decide;
  apply(assignment_->take_complete(), decide);
  publish(std::move(decide));
}

bool Training::awaits_last_push(WorkerId id, const protocol::Goodbye& goodbye) {
  if (ending_ || !goodbye.has_pushed || slots_[id] != SlotState::Computing) return false;
  leaving_[id] = out_.now();
  return true;
}

void Training::dismiss(WorkerId id) {
  if (roster_.leave(id, out_.now())) leave(id, Departure::Orderly);
}

void Training::leave(WorkerId id, Departure departure) {
  const bool has_begun = leaving_.erase(id) == 0;  // its current step
  const SlotState state = slots_[id];
  if (state == SlotState::Away) return;  // It came back, but not as far as into the policy.
  WorkerLease& worker = leases_[id];
  const bool is_in_batch = departure == Departure::Lost && state == SlotState::Computing;
  const bool is_in_policy = state == SlotState::Computing || state == SlotState::Waiting;
  // A split batch keeps its size without a reserved slot, because the other parts grow.
  const bool keeps_slot = is_in_policy && !roster_.split().is_split() &&
                          departure == Departure::Lost && strategy_.policy().reserves_slots() &&
                          roster_.machines().is_present(id);
  slots_.apply(id, keeps_slot ? SlotEvent::Lose : SlotEvent::Leave, out_.now());
  metrics_.left(id, roster_.count() > 0);
  deadlines_.left(id);
  if (ending_) return;

  protocol::Decide decide;
  const std::uint64_t leased = ledger_.leased_count();
  const std::uint64_t begun = is_in_batch ? assignment_->step_size() : 0;
  const bool owes_push = std::exchange(worker.is_in_flight, false) || state == SlotState::Computing;
  PushId push = leases_[id].push(id);
  if (owes_push) drop(push, decide);
  ++push.step;  // Dropping the next push tells the servers that it has lost the samples read ahead.
  if (leases_.take_back(id) && state != SlotState::Computing) decide.drop.push_back(push);
  if (const std::uint64_t freed = leased - ledger_.leased_count(); has_begun && freed > 0) {
    metrics_.stats().samples.again.worker += ledger_.in_units(std::min(freed, begun));
    if (owes_push) ++metrics_.stats().samples.leases_lost;
  }
  publish(std::move(decide));
  if (is_in_policy && !keeps_slot) ledger_.begin_superstep();
  if (is_in_policy) feed(sync::Left{id, keeps_slot});
  recall_drained();
}

// At the end of an epoch the drained workers wait for the samples of a host that is cut off.
bool Training::waits_for(std::span<const WorkerId> workers) const {
  const auto is_cancelled = [&](WorkerId id) { return slots_[id] == SlotState::Cancelled; };
  if (!strategy_.code() && std::ranges::all_of(workers, is_cancelled)) return false;
  if (options_.samples == 0 && slots_.count(SlotState::Drained) > 0) return true;
  if (ending_) return false;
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
  take_over_from_late_workers();
  skip_stranded();
  protocol::Decide decide;  // Pushes may have waited for a main worker that is gone.
  for (auto due = assignment_->take_complete(); !due.empty(); due = assignment_->take_complete())
    apply(std::move(due), decide);
  publish(std::move(decide));
  go_on();
  if (auto advice = split_advice_.tick()) out_.log(core::Level::Warning, std::move(*advice));
  if (regrouping_) next_group_ = regrouping_->tick();
  if (next_group_) regroup();
  for (const auto& [id, since] : std::map(slots_.away())) {
    if (now - since <= options_.timeouts.slot && roster_.machines().is_present(id)) continue;
    slots_.apply(id, SlotEvent::GiveUp, now);  // The lost worker did not come back in time.
    ledger_.begin_superstep();
    feed(sync::Left{id});
    recall_drained();
  }
  if (roster_.count() > 0) rejoin_.reset();
  if (roster_.count() == 0 && rejoin_.holds(out_)) {
    last_ready_at_ = now;
    return;
  }
  if (const Duration alone = now - roster_.empty_since();
      roster_.count() == 0 && alone > options_.timeouts.workers) {
    end({failure, cat("no worker is left since ", seconds_text(alone), rejoin_.advice())});
  }
  watch_the_quarantine(failure);
  if (now - last_ready_at_ > options_.timeouts.workers + options_.timeouts.start) {
    end({failure, cat("no worker has reached all servers for ", seconds_text(now - last_ready_at_),
                      "; check the network between the machines, and resume")});
  }
}

// A worker in quarantine waits for others to train its samples, so it would wait for ever if no
// other worker is left. It counts as awaited itself. Only a second awaited worker may still come.
void Training::watch_the_quarantine(ExitCode failure) {
  if (roster_.ready_count() > 0) last_ready_at_ = out_.now();
  const bool may_come =
      roster_.awaited_count() > 1 && out_.now() - last_ready_at_ <= options_.timeouts.workers;
  if (roster_.ready_count() > 0 || may_come || quarantine_.release_all()) return;
  end({failure, cat("only ", name_of(metrics_.stats(), roster_.machines().main()),
                    " is left, and its gradients are corrupt; resume the run on another machine")});
}

// ---- the end ----

void Training::end(core::Stop reason) {
  if (!ending_) ending_ = std::move(reason);
}

void Training::stop_early() {
  if (ending_) return;
  metrics_.stats().model.has_stopped_early = true;
  end({ExitCode::Ok, "the test loss has stopped falling"});
}

}  // namespace paceline::parameter_server
