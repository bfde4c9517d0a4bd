#include "paceline/parameter_server/coordinator/training.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/parameter_server/decision_json.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kLastPushDeadline = std::chrono::seconds(3);  // after a goodbye
constexpr Duration kMissedHeartbeat = std::chrono::seconds(2);

// A drained worker is done only if no samples are free. Otherwise it waits for another worker.
core::WorkerStats::State drained_state(WorkerId id, const Ledger& ledger,
                                       const Assignment& assignment) {
  using State = core::WorkerStats::State;
  return ledger.has_free() || assignment.must_wait(id) ? State::Waiting : State::Done;
}

}  // namespace

Training::Training(SharedParts& run, RunState state)
    : run_(run),
      ledger_(std::move(state.ledger)),
      slots_(roster_.slots()),
      assignment_(make_assignment({options_, out_, strategy_, roster_, slots_, run_.stats, ledger_,
                                   leases_, costs_, main_loop_},
                                  state.superstep)),
      leases_(strategy_, roster_, *assignment_, std::move(state.workers)),
      pushes_(std::move(state.pushes)),
      quarantine_(out_, run_.stats, roster_, ledger_, options_.samples == 0),
      updates_(run,
               {ledger_, *assignment_, pushes_, queue_, quarantine_,
                [this](core::Stop stop) { end(std::move(stop)); }},
               state) {
  run_.stats.model.parameter_count = roster_.parameter_count();
  run_.stats.model.table_floats = roster_.parameter_count() - dense_count(roster_.tensors());
  metrics_.training_began(ledger_, roster_.dataset_size());
  run.checkpointer.start(ledger_.applied_units());
  out_.log(core::Level::Info,
           cat("training begins: ", roster_.ready_count(), " workers, ", options_.servers,
               " servers, ", roster_.parameter_count(), " parameters, ",
               ledger_.in_units(ledger_.samples()), " ", options_.unit()));
  if (strategy_.splits_data()) regrouping_.emplace(run);
  if (state.policy) feed(sync::Resumed{state.policy->superstep});
}

void Training::start(const std::optional<core::Stop>& stop) {
  if (stop) return end(*stop);
  if (options_.evaluation.stop_at_target && run_.stats.target_reached) {
    return end({ExitCode::Ok, "the target accuracy is reached"});
  }
  if (run_.stats.model.has_stopped_early) return stop_early();
  // The workers join by id, so the batches of the first superstep go out in that order.
  std::vector<WorkerId> workers = roster_.ready_workers();
  // A round may be full before all have joined, and a step in flight would then become stale.
  if (updates_.guard().is_synchronous())
    std::stable_partition(workers.begin(), workers.end(),
                          [&](WorkerId id) { return leases_[id].is_in_flight; });
  for (const WorkerId id : workers) {
    terms_.joined(id);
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
    std::vector<PolicyAnswer> answers;
    for (const Event& what : events_.front()) {
      const sync::Event event{out_.now(), what};
      metrics_.policy_sees(event);
      answers.push_back({event, strategy_.policy().step(event)});
    }
    carry_out(answers);
  }
  events_.clear();
  if (next_group_ && !ending_) regroup();
  if (updates_.guard().needs_policy() && !ending_) make_synchronous();
}

// The order matters. Updates come first, so that released workers start from the new version. Drops
// and cancellations come before releases, so that their samples can go out again at once.
void Training::carry_out(std::span<const PolicyAnswer> answers) {
  const sync::Decision decision = PushQueue::merge(answers);
  protocol::Decide decide;
  const bool has_updates = !decision.apply.empty();
  updates_.apply(decision.apply, decide);
  decide.is_barrier = PushQueue::is_barrier(answers, decide);
  if (decide.is_barrier) ++run_.stats.pushes.barriers;
  note_contributions(decision);
  for (const PushId& push : decision.drop) updates_.reject(push, decide);
  for (const WorkerId worker : decision.cancel) {
    cancel(worker, decide);
    metrics_.cancelled(worker);
    const PushId push = leases_[worker].push(worker);
    if (!regrouping_ || !regrouping_->speeds().begin_probe(push, out_.now()))
      tell_cancelled(worker);
  }
  if (updates_.guard().is_returning() && pushes_.size() == 0 && !leases_.has_begun_steps())
    updates_.return_to_calm_weights(decide);
  if (has_updates && regrouping_) next_group_ = regrouping_->after_update();
  if (pushes_.size() == 0) ledger_.begin_superstep();  // Nobody owes a push, so this is a barrier.
  for (const WorkerId worker : decision.release) {
    if (!next_group_) release(worker, decide);
  }
  if (has_updates) publisher_.add_due_requests(decide);
  if (options_.recording.decisions) {
    for (const auto& [event, own] : answers)
      out_.emit(
          core::Record{core::Record::File::Decisions, to_json(event, own, updates_.version())});
  }
  publisher_.publish(std::move(decide));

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

// The guard has drained all workers, so none is in the old policy any more.
void Training::make_synchronous() {
  const std::uint64_t superstep = strategy_.policy().superstep();
  updates_.make_synchronous();
  feed(sync::Resumed{superstep});
}

// Call it before the samples of dropped pushes return to the ledger. Afterwards a ledger that has
// run out would seem to have free samples.
void Training::note_contributions(const sync::Decision& decision) {
  const bool is_supplied = ledger_.has_free();
  if (is_supplied && !decision.apply.empty()) run_.stats.supplied_until = out_.real_time();
  for (const sync::Apply& update : decision.apply) {
    for (const PushId& push : update.pushes) metrics_.contributed(push.worker, is_supplied);
  }
  for (const PushId& push : decision.drop) {
    if (pushes_.find(push) != nullptr) metrics_.contributed(push.worker, is_supplied);
  }
  for (const WorkerId worker : decision.cancel) metrics_.contributed(worker, is_supplied);
}

// The worker comes back into the policy when it asks for its next step.
void Training::cancel(WorkerId id, protocol::Decide& decide) {
  slots_.apply(id, SlotEvent::Cancel, out_.now());
  updates_.drop(leases_[id].push(id), decide);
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
  for (const PushId& push : pushes_.ids()) updates_.reject(push, decide);
  publisher_.publish(std::move(decide));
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
  if (!has_begun && (updates_.guard().holds_workers() || assignment_->must_wait(id)))
    return drain(id);
  if (!has_begun) leases_.take_back_outdated(id);
  if (!terms_.supply(id) && !is_in_flight) return drain(id);
  slots_.apply(id, SlotEvent::Release, out_.now());
  metrics_.released(id);
  const auto& batches = worker.samples.batches();
  deadlines_.released(id, batches.empty() ? 0 : batches.front().begin, out_.now());
  if (!is_in_flight) terms_.begin(id, decide);  // Otherwise it has its samples and parameters.
}

void Training::send_lease(WorkerId id) { out_.send(worker_node(id), leases_.message_for(id)); }

// ---- what the servers report ----

bool Training::take(std::uint32_t server, const protocol::Held& held) {
  const WorkerId id = held.push.worker;
  PendingPush* const push = pushes_.find(held.push);
  if (ending_) return false;
  if (push == nullptr) {
    if (pushes_.orphans().note(held.push)) publisher_.publish({.drop = {held.push}});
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
  terms_.pushed(*push);
  if (auto stop = shortage_.take(*push)) end(std::move(*stop));
  return {held.push, leases_[id].begun.has_value()};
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
  if (terms_.reported(id, progress)) tell_cancelled(id);
}

// ---- who comes and goes ----

void Training::join(WorkerId id) {
  if (ending_) return;
  leases_[id] = {};
  if (regrouping_) regrouping_->speeds().forget(id);  // Its rank may have passed to another host.
  terms_.joined(id);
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
  publisher_.publish(std::move(decide));
  feed(sync::Left{id});
}

// The worker has no samples, so the policy must not wait for it.
void Training::drain(WorkerId id) {
  slots_.apply(id, SlotEvent::Drain, out_.now());
  if (!assignment_->must_wait(id)) metrics_.drained(id);
  feed(sync::Left{id});
}

void Training::recall_drained() {
  const bool is_held = updates_.guard().holds_workers();
  for (WorkerId id{0}; id.value < slots_.size() && slots_.count(SlotState::Drained) > 0;
       ++id.value) {
    if (slots_[id] != SlotState::Drained) continue;
    run_.stats.workers[id.value].state = drained_state(id, ledger_, *assignment_);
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
  metrics_.set_progress(updates_.version(), ledger_);
  quarantine_.settled({});
  protocol::Decide decide;
  updates_.apply(assignment_->take_complete(), decide);
  publisher_.publish(std::move(decide));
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
  if (owes_push) updates_.drop(push, decide);
  ++push.step;  // Dropping the next push tells the servers that it has lost the samples read ahead.
  if (leases_.take_back(id) && state != SlotState::Computing) decide.drop.push_back(push);
  if (const std::uint64_t freed = leased - ledger_.leased_count(); has_begun && freed > 0) {
    run_.stats.samples.again.worker += ledger_.in_units(std::min(freed, begun));
    if (owes_push) ++run_.stats.samples.leases_lost;
  }
  publisher_.publish(std::move(decide));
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

void Training::tick() {
  const Time now = out_.now();
  for (const auto& [id, since] : std::map(leaving_)) {
    if (now - since > kLastPushDeadline) dismiss(id);
  }
  if (ending_) return;
  take_over_from_late_workers();
  skip_stranded();
  protocol::Decide decide;  // Pushes may have waited for a main worker that is gone.
  for (auto due = assignment_->take_complete(); !due.empty(); due = assignment_->take_complete())
    updates_.apply(std::move(due), decide);
  publisher_.publish(std::move(decide));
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
  if (auto stop = shortage_.tick()) end(std::move(*stop));
}

// ---- the end ----

void Training::end(core::Stop reason) {
  if (!ending_) ending_ = std::move(reason);
}

void Training::stop_early() {
  if (ending_) return;
  run_.stats.model.has_stopped_early = true;
  end({ExitCode::Ok, "the test loss has stopped falling"});
}

}  // namespace paceline::parameter_server
