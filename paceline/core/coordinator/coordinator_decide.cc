#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/coordinator/coordinator.h"
#include "paceline/core/decision_json.h"

// The life of a push: released, held by all servers, decided by the policy, numbered.
namespace paceline::core {
namespace {

constexpr std::size_t kSkippedKept = 100;  // listed in the summary

}  // namespace

void Coordinator::take(NodeId from, const protocol::Held& message) {
  if (!is_server(from)) return;
  log_.done(from.index, message.decided, message.repeated, now_);
  if (state_ == State::Rehearsing && message.push.worker.value < workers_.size()) {
    return rehearsed(message, from.index);
  }
  count(from.index, message);
}

void Coordinator::count_postponed() {
  for (const auto& [key, held] : std::exchange(postponed_, {})) count(key.second, held);
}

void Coordinator::count(std::uint32_t server, const protocol::Held& message) {
  Pending* const pending = pending_of(message.push);
  if (pending == nullptr) drop_stray(message.push);
  const bool is_early =
      is_taking_over() || (pending && workers_[message.push.worker.value].goes_on);
  if (is_early || (pending && is_minority_))
    return void(postponed_[{message.push, server}] = message);
  if (state_ != State::Training) return;
  if (pending == nullptr || pending->complete) return;  // decided, or counted already
  pending->held.insert(server);
  pending->samples =
      has_streams() ? message.samples : std::min(message.samples, pending->batch.count);
  if (!pending->held.has_all()) return;
  pending->complete = true;
  const WorkerId id = message.push.worker;
  WorkerState& worker = workers_[id.value];
  worker.place = Place::Held;
  worker.waits_since = now_;
  worker.refusals = 0;
  ++worker.next_step;
  if (has_streams()) {
    take_pushed(id, *pending, message.failed);
  } else {
    ++stats_.workers[id.value].steps;
  }
  stats_.workers[id.value].state = WorkerStats::State::Waiting;
  if (pending->samples == 0) {
    note_a_push_without_samples(id);
  } else {
    failed_in_a_row_ = 0;
  }
  feed(sync::Pushed{message.push});
  if (workers_[id.value].leaves_since) leave(id, std::nullopt, true);
}

// If nothing else comes, the run ends with the model as it is.
void Coordinator::note_a_push_without_samples(WorkerId id) {
  const WorkerState& worker = workers_[id.value];
  const std::string problem = worker.problem.empty() ? "it did not say why" : worker.problem;
  if (failed_in_a_row_++ == 0) first_problem_ = problem;
  ++stats_.failed;
  log(Level::Warning,
      cat("worker ", id, " has no gradient at its step ", worker.next_step - 1, ": ", problem));
  const std::uint64_t most = 10 + 2 * std::uint64_t{options_.workers};
  if (failed_in_a_row_ < most) return;
  begin_end(ExitCode::Failed, cat("the last ", failed_in_a_row_,
                                  " pushes had no gradient; the first: ", first_problem_));
}

// One event after the other: what a decision brings about (a worker for which there is no batch
// left) waits its turn.
void Coordinator::feed(decltype(sync::Event::what) what) {
  events_.push_back(std::move(what));
  if (std::exchange(feeding_, true)) return;
  while (!events_.empty() && state_ == State::Training) {
    const sync::Event event{now_, events_.front()};
    events_.pop_front();
    note_clock(event);
    carry_out(event, policy_->step(event));
  }
  events_.clear();
  feeding_ = false;
  wake_policy();
}

// The gap that SSP bounds: right after a push is counted, to the slowest that is in.
void Coordinator::note_clock(const sync::Event& event) {
  if (const auto* joined = std::get_if<sync::Joined>(&event.what)) {
    Step& clock = workers_[joined->worker.value].clock;
    clock = clocks_.empty() ? 0 : clocks_.begin()->first;
    ++clocks_[clock];
    return;
  }
  const auto* pushed = std::get_if<sync::Pushed>(&event.what);
  const auto* left = std::get_if<sync::Left>(&event.what);
  if (pushed == nullptr && left == nullptr) return;
  const WorkerId id = pushed != nullptr ? pushed->push.worker : left->worker;
  if (!leave_clock(id) || pushed == nullptr) return;
  Step& clock = workers_[id.value].clock;
  ++clocks_[++clock];
  stats_.clock_gap_max = std::max(stats_.clock_gap_max, clock - clocks_.begin()->first);
}

bool Coordinator::leave_clock(WorkerId worker) {
  const auto here = clocks_.find(workers_[worker.value].clock);
  if (here == clocks_.end()) return false;
  if (--here->second == 0) clocks_.erase(here);
  return true;
}

Coordinator::Pending* Coordinator::pending_of(const PushId& push) {
  if (push.worker.value >= workers_.size()) return nullptr;
  std::vector<Pending>& pending = workers_[push.worker.value].pending;
  const auto found = std::ranges::find(pending, push, &Pending::push);
  return found == pending.end() ? nullptr : &*found;
}

void Coordinator::forget_pending(const PushId& push) {
  std::vector<Pending>& pending = workers_[push.worker.value].pending;
  undecided_ -= std::erase_if(pending, [&](const Pending& each) { return each.push == push; });
}

void Coordinator::carry_out(const sync::Event& event, const sync::Decision& decision) {
  protocol::Decide decide;
  for (const sync::Apply& update : decision.apply) apply(update, decide);
  note_contributions(decision);
  for (const PushId& push : decision.drop) {
    drop(push, decide);
    ++stats_.dropped;
    send(worker_node(push.worker), protocol::Dropped{push});
  }
  for (const WorkerId worker : decision.cancel) cancel(worker, decide);
  if (undecided_ == 0) ledger_.begin_superstep();  // nobody owes a push: a barrier
  std::vector<WorkerId> released;
  for (const WorkerId worker : decision.release) {
    release(worker, decide);
    if (workers_[worker.value].place == Place::Released) released.push_back(worker);
  }
  if (!decision.apply.empty()) evaluate_if_due(decide);
  if (!decision.apply.empty() && is_checkpoint_due()) begin_checkpoint(decide);
  if (options_.record_decisions) {
    out_.emplace_back(Record{Record::File::Decisions, to_json(event, decision, stats_.version)});
  }
  issue(std::move(decide));
  for (const WorkerId worker : released) send_lease(worker);
  for (const WorkerId worker : decision.call) call(worker);
  if (has_local_steps() && !policy_->calls()) {
    for (const WorkerId worker : released) lease_ahead(worker);
  }
  if (!decision.apply.empty()) adapt_local_steps();
  if (drained_ > 0) recall_drained();
  if (!ledger_.is_done()) return;
  if (options_.samples > 0) return begin_end(ExitCode::Ok, "every sample of the budget is applied");
  extend_ledger();
  recall_drained();
}

// To the end of the epoch, or to the script's last step if that comes first. Nobody goes further
// until every sample is applied, so all workers have the same model there.
void Coordinator::extend_ledger() {
  const std::uint64_t epoch = std::max<std::uint64_t>(roster_.dataset_size(), 1);
  const std::uint64_t end = ledger_.samples();
  const std::uint64_t rest = epoch - end % epoch;
  ledger_.extend(script_ends_at_ > end ? std::min(rest, script_ends_at_ - end) : rest);
}

// ---- what is applied ----

void Coordinator::apply(const sync::Apply& update, protocol::Decide& decide) {
  std::vector<const Pending*> pushes;
  for (const PushId& push : update.pushes) {
    const Pending* const pending = pending_of(push);
    PACELINE_CHECK(pending != nullptr && pending->complete,
                   "a policy applies a push that is complete, once");
    pushes.push_back(pending);
  }
  // Summed by batch, so that the result does not depend on who computed which.
  std::ranges::sort(pushes, {}, [](const Pending* pending) {
    return std::pair(pending->batch.begin, pending->push);
  });
  decide.updates.push_back(update_of(pushes));
  for (const Pending* const pending : pushes) {
    ++stats_.staleness[stats_.version - pending->version];
    ++stats_.applied;
    ++stats_.workers[pending->push.worker.value].applied.pushes;
    if (!code_) settle(*pending);
  }
  if (superstep_) {
    ledger_.applied(*superstep_, superstep_->count);
    // Several workers have computed each sample. It counts for one of them.
    stats_.workers[pushes.front()->push.worker.value].applied.samples += superstep_->count;
    stats_.samples += std::exchange(superstep_, std::nullopt)->count;
  }
  for (const PushId& push : update.pushes) forget_pending(push);
  log_epoch();
  if (update.pushes.size() > 1) ++stats_.barriers;
  ++window_.rounds;
  ++stats_.version;
  stats_.last_applied = now_;
}

// Call it before the samples of dropped pushes return to the ledger.
void Coordinator::note_contributions(const sync::Decision& decision) {
  const bool is_supplied = ledger_.has_free();
  if (is_supplied && !decision.apply.empty()) stats_.supplied_until = now_;
  const auto note = [&](WorkerId id) {
    WorkerStats& worker = stats_.workers[id.value];
    worker.applied.until = now_;
    if (is_supplied || worker.supplied.pushes == 0) worker.supplied = worker.applied;
  };
  for (const sync::Apply& update : decision.apply) {
    for (const PushId& push : update.pushes) note(push.worker);
  }
  for (const PushId& push : decision.drop) {
    if (pending_of(push) != nullptr) note(push.worker);
  }
  for (const WorkerId worker : decision.cancel) note(worker);
}

void Coordinator::log_epoch() {
  const std::uint64_t over = stats_.samples / std::max<std::uint64_t>(roster_.dataset_size(), 1);
  if (over <= epochs_) return;
  epochs_ = over;
  const TrainedAgain& again = stats_.again;
  log(Level::Info,
      cat("epoch ", over, " is over: ", stats_.samples, unit(), " trained once, ", again.all(),
          " again (a worker was lost: ", again.worker, ", the coordinator: ", again.coordinator,
          ", a server: ", again.server, "), ", stats_.samples_skipped, " not at all"));
}

// How far these pushes move the model. An update of m samples of a superstep that was planned to
// have M moves it by m/M of a step, and never by more than one.
protocol::Update Coordinator::update_of(std::vector<const Pending*>& pushes) {
  protocol::Update update;
  double share = 0;
  const std::uint64_t planned = pushes.front()->batch.planned;
  bool is_one_superstep = true;
  for (const Pending* const pending : pushes) {
    update.pushes.push_back(pending->push);
    staleness_.note(static_cast<double>(stats_.version - pending->version));
    behind_.note(static_cast<double>(stats_.samples - pending->samples_then) /
                 static_cast<double>(pending->batch.planned));
    if (code_) continue;
    const std::uint64_t weight = weight_of(*pending);
    update.weight += weight;
    update.largest = std::max(update.largest, weight);
    share += static_cast<double>(weight) / static_cast<double>(pending->batch.planned);
    is_one_superstep = is_one_superstep && pending->batch.planned == planned;
  }
  if (code_) {
    update.weight = superstep_->count;
    update.largest = std::min(options_.batch_size, superstep_->count);
  }
  if (has_local_steps()) {  // of those who take part, however many steps they made
    share = static_cast<double>(update.weight) /
            static_cast<double>(std::max<std::uint64_t>(whole_superstep(), 1));
  } else if (is_one_superstep) {  // exactly, so that a whole one is 1
    share = static_cast<double>(update.weight) / static_cast<double>(planned);
  }
  share = std::min(share, 1.0);
  stats_.lr = lr_now();
  const bool is_outer = has_local_steps();
  const double rate = is_outer || options_.lr_scale == optim::LrScale::PerSample ? share : 1;
  update.lr = static_cast<float>((is_outer ? options_.outer_lr : stats_.lr) * rate);
  update.share = static_cast<float>(share);
  const optim::OptimizerConfig& rule = is_outer ? options_.outer : options_.optimizer;
  const bool is_of_a_script = options_.own_steps && !is_outer;  // then the servers have its rules
  if (rule.name != "sgd" || share == 0 || is_of_a_script) return update;
  if (options_.own_steps && pushes.size() == 1 && roster_.ready_count() + away_ <= 1) {
    // The outer optimizer makes up for the mean. A script that is alone trains as without Paceline.
    update.lr = 1;
    update.momentum = {.carried = 0, .displaced = 1, .kept = 0, .entered = 0};
    return update;
  }
  const auto momentum = optim::scale_momentum(
      is_outer ? optim::MomentumScale::Backdated : options_.momentum_scale, rule.momentum,
      rule.nesterov,
      {.share = share, .rate = rate, .staleness = staleness_.value(), .behind = behind_.value()});
  if (momentum) {
    update.momentum = {momentum->carried, momentum->displaced, momentum->kept, momentum->entered};
  }
  return update;
}

double Coordinator::lr_after(std::uint64_t more) const {
  const double done = static_cast<double>(stats_.samples + stats_.samples_skipped + more) /
                      static_cast<double>(std::max<std::uint64_t>(ledger_.samples(), 1));
  return optim::lr_at(options_.schedule, options_.lr, std::min(done, 1.0));
}

// In the mean of an update (protocol::Push).
std::uint64_t Coordinator::weight_of(const Pending& pending) const {
  if (!has_local_steps() || pending.samples == 0) return pending.samples;
  return batch_size_of(pending.push.worker);
}

void Coordinator::give_back(const Pending& pending) {
  if (pending.batch.count > 0) ledger_.give_back(pending.batch);
  for (const Batch& batch : pending.further) ledger_.give_back(batch);
  for (const Batch& batch : pending.failed) ledger_.give_back(batch);
}

// Where the samples of a push that is applied end.
void Coordinator::settle(const Pending& pending) {
  if (pending.samples > 0) {
    ledger_.applied(pending.batch, std::min(pending.samples, pending.batch.count));
    for (const Batch& batch : pending.further) ledger_.applied(batch, batch.count);
    stats_.samples += pending.samples;
    stats_.workers[pending.push.worker.value].applied.samples += pending.samples;
  } else if (pending.batch.count > 0) {
    settle_failed(pending.batch, pending.push);
  }
  for (const Batch& batch : pending.failed) settle_failed(batch, pending.push);
}

void Coordinator::settle_failed(const Batch& batch, const PushId& push) {
  if (!ledger_.failed(batch, push.worker)) return;
  stats_.samples_skipped += batch.count;
  log(Level::Warning, cat(batch.count, " samples are set aside, as no worker could compute them"));
  if (stats_.skipped.size() == kSkippedKept) return;
  stats_.skipped.push_back(
      {batch.begin, batch.count, push.worker, push.step, workers_[push.worker.value].problem});
}

void Coordinator::drop(const PushId& push, protocol::Decide& decide) {
  const Pending* const pending = pending_of(push);
  if (pending == nullptr) return;
  if (!code_) give_back(*pending);  // else the others compute it too
  forget_pending(push);
  decide.drop.push_back(push);
}

// What it computes is not wanted: it is told, and comes back when it asks for its next step.
void Coordinator::cancel(WorkerId id, protocol::Decide& decide) {
  WorkerState& worker = workers_[id.value];
  PACELINE_CHECK(worker.place == Place::Released, "a policy cancels a worker that owes a push");
  const PushId push{id, worker.lease.incarnation, worker.lease.step};
  drop(push, decide);
  take_back_samples(id);
  leave_clock(id);
  worker.place = Place::Cancelled;
  ++worker.next_step;
  ++stats_.cancelled;
  stats_.workers[id.value].state = WorkerStats::State::Waiting;
  send(worker_node(id), protocol::Dropped{push, true});
}

// ---- who goes on, with what ----

std::uint64_t Coordinator::batch_size_of(WorkerId worker) const {
  return options_.batch_sizes.empty() ? options_.batch_size : options_.batch_sizes[worker.value];
}

// Samples that all who take part compute at once.
std::uint64_t Coordinator::whole_superstep() const {
  if (code_) return code_->partitions() * options_.batch_size;
  if (options_.batch_sizes.empty()) return options_.batch_size * (roster_.ready_count() + away_);
  std::uint64_t whole = 0;
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    const bool takes_part = roster_.is_ready(WorkerId{w}) || workers_[w].place == Place::Away;
    if (takes_part) whole += options_.batch_sizes[w];
  }
  return whole;
}

std::optional<Batch> Coordinator::lease(WorkerId id) {
  if (code_) {  // the same for all
    if (!superstep_) superstep_ = ledger_.lease(id, whole_superstep(), whole_superstep(), false);
    return superstep_;
  }
  return ledger_.lease(id, batch_size_of(id), local_steps_ * whole_superstep(),
                       roster_.ready_count() > 1);
}

void Coordinator::release(WorkerId id, protocol::Decide& decide) {
  WorkerState& worker = workers_[id.value];
  PACELINE_CHECK(worker.place == Place::Held, "a policy releases a worker that it holds");
  WorkerStats& stats = stats_.workers[id.value];
  if (std::exchange(worker.goes_on, false)) {  // it has its samples and its parameters
    worker.place = Place::Released;
    stats.state = WorkerStats::State::Computing;
    if (!has_streams()) return;
    lease_for_reading(id);
    keep_busy(id);
    return;
  }
  std::optional<Batch> batch;
  if (last_merge_until_ && !(worker.next && has_unpushed_steps(id))) {
    take_back_samples(id);
  } else if (has_streams()) {
    const std::uint64_t steps = policy_->calls() ? 1 : local_steps_;
    lease_samples(id, steps * batch_size_of(id));
    if (!worker.samples.empty()) batch = {.planned = worker.samples.front().planned};
  } else {
    batch = lease(id);
  }
  if (!batch) return drain(id);
  if (worker.waits_since) {
    // In the background it works until it needs the parameters.
    const Duration since = now_ - *worker.waits_since;
    const bool needs_them = worker.next && worker.next->local_steps > 0;
    const auto steps = static_cast<std::int64_t>(worker.next ? worker.next->merge_after : 0);
    const Duration worked = needs_them ? steps * stats.compute : worker.next ? since : Duration{};
    stats.waited += std::max(since - worked, Duration{});
  }
  worker.waits_since.reset();
  worker.place = Place::Released;
  stats.state = WorkerStats::State::Computing;
  const Incarnation life = roster_.incarnation(id);
  worker.lease = {life, worker.next_step, batch->begin, batch->count,
                  code_ ? options_.batch_size : batch->count};
  worker.pending.push_back({.push = {id, life, worker.next_step},
                            .batch = *batch,
                            .samples_then = stats_.samples,
                            .version = stats_.version,
                            .held = ServerSet(options_.servers)});
  ++undecided_;
  if (has_streams()) begin_local_steps(id);
  decide.recipients.push_back({worker_node(id), life, worker.next_step});
}

void Coordinator::send_lease(WorkerId worker) {
  if (has_streams()) return send_samples(worker);
  send(worker_node(worker), workers_[worker.value].lease);
}

// There is no batch for this worker, so the policy does not wait for it.
void Coordinator::drain(WorkerId id) {
  WorkerState& worker = workers_[id.value];
  worker.next.reset();  // if there are samples later, it begins with the merged parameters
  worker.place = Place::Drained;
  ++drained_;
  worker.was_idle = true;
  worker.waits_since.reset();
  stats_.workers[id.value].state = WorkerStats::State::Done;
  feed(sync::Left{id});
}

// Samples came back: a worker that was sent home for lack of them may have some.
void Coordinator::recall_drained() {
  if (!ledger_.has_free() || last_merge_until_) return;
  const bool others = roster_.ready_count() > 1;
  for (std::uint32_t w = 0; w < workers_.size() && drained_ > 0; ++w) {
    if (state_ != State::Training || workers_[w].place != Place::Drained) continue;
    if (!ledger_.has_free_for(WorkerId{w}, others)) continue;
    workers_[w].place = Place::Held;
    --drained_;
    feed(sync::Joined{WorkerId{w}});
  }
}

// ---- evaluation ----

void Coordinator::evaluate_if_due(protocol::Decide& decide) {
  if (evaluations_.is_due(stats_.samples) && roster_.evaluator().in && !evaluations_.is_full()) {
    ask_evaluation(decide, false);
  }
}

// last: of the saved model; those that wait before it are skipped.
void Coordinator::ask_evaluation(protocol::Decide& decide, bool last) {
  const protocol::Evaluate question = evaluations_.ask(
      {.at = since_start(), .version = stats_.version, .samples = stats_.samples}, last);
  decide.recipients.push_back({kEvaluator, 0, question.number});
  send(kEvaluator, question);
}

void Coordinator::take(NodeId from, const protocol::Evaluated& evaluated) {
  if (from != kEvaluator) return;
  const auto stats = evaluations_.answered(evaluated);
  if (!stats) return;
  stats_.evaluations.push_back(*stats);
  record_evaluation(*stats);
  const bool reached = options_.target_accuracy && stats->accuracy >= *options_.target_accuracy;
  if (reached && !stats_.target_reached) {
    stats_.target_reached = stats->at;
    log(Level::Info, cat("the target of ", *options_.target_accuracy, " is reached: ",
                         fixed(stats->accuracy, 4), " at ", fixed(to_seconds(stats->at), 1), " s"));
    if (options_.stop_at_target && state_ == State::Training) {
      return begin_end(ExitCode::Ok, "the target accuracy is reached");
    }
  }
  finish_if_measured();
}

// ---- numbered decisions ----

void Coordinator::issue(protocol::Decide decide) {
  const bool is_empty = decide.updates.empty() && decide.drop.empty() && decide.recipients.empty();
  if (is_empty && !is_taking_over()) return;  // else it tells the servers that they are led
  decide.done = log_.done();
  decide.standing = {stats_.samples, stats_.samples_skipped, ledger_.settled(), policy_state()};
  const protocol::Decide& numbered = log_.add(std::move(decide), now_);
  for (std::uint32_t s = 0; s < options_.servers; ++s) send(server_node(s), numbered);
  for (const protocol::Recipient& each : numbered.recipients) {
    if (!is_worker(each.node)) continue;
    const bool is_main = options_.own_steps && each.node.index == 0;
    if (!is_main && !roster_.is_far(WorkerId{each.node.index})) continue;
    send(each.node, protocol::CommitMarker{stats_.version, numbered.standing, local_steps_});
  }
}

void Coordinator::resend(std::uint32_t server, std::span<const protocol::Decide> decisions) {
  for (const protocol::Decide& decide : decisions) send(server_node(server), decide);
}

void Coordinator::take(NodeId from, const protocol::Decided& decided) {
  if (is_server(from)) log_.done(from.index, decided.number, decided.repeated, now_);
}

void Coordinator::take(NodeId from, const protocol::Progress& progress) {
  if (!is_worker(from)) return;
  const WorkerId id{from.index};
  if (!roster_.is_current(id, progress.incarnation)) return;
  stats_.pushed_bytes += progress.pushed_bytes;
  stats_.pulled_bytes += progress.pulled_bytes;
  if (!progress.problem.empty()) {
    workers_[id.value].problem = progress.problem;
    return;
  }
  const Duration took{static_cast<std::int64_t>(
      std::min<std::uint64_t>(progress.compute_nanoseconds, std::uint64_t{1} << 62U))};
  note_waiting(id, progress);
  if (has_streams() &&
      !note_local_steps(id, progress.step, progress.local_steps, progress.samples, took)) {
    return;
  }
  WorkerStats& stats = stats_.workers[id.value];
  stats.compute = took;
  stats.busy += took;
  if (state_ == State::Rehearsing) return choose_if_rehearsed();
  stats.loss = progress.loss;
  losses_.note(id, static_cast<double>(progress.loss));
  stats_.train_loss = losses_.value();
}

}  // namespace paceline::core
