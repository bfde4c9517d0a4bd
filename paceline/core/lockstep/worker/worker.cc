#include "paceline/core/lockstep/worker/worker.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/verdict.h"

namespace paceline::core::lockstep {
namespace {

constexpr Duration kHeartbeat = std::chrono::milliseconds(500);
// Time in which a new coordinator takes over. A worker that leaves may have the only replica.
constexpr Duration kTakeover = std::chrono::seconds(8);
constexpr Duration kLeaveDeadline = std::chrono::seconds(60);

bool writes(Action action) {
  return action == Action::WriteModel || action == Action::CorrectModel ||
         action == Action::Restore;
}

}  // namespace

Worker::Worker(WorkerOptions options, BufferPool& pool)
    : options_(std::move(options)),
      pool_(pool),
      stepper_(options_.script, options_.keeps_origin, out_, pool) {}

Outputs Worker::step(Time now, const Input& input) {
  out_.begin(now, outputs_);
  if (!ending_) std::visit([this](const auto& what) { on(what); }, input);
  report();
  return std::exchange(outputs_, {});
}

void Worker::begin_phase(std::unique_ptr<Worker>& worker, Time now, protocol::Enroll script) {
  Worker& old = *worker;
  WorkerOptions options = old.options_;
  options.script = std::move(script);
  auto next = std::make_unique<Worker>(options, old.pool_);
  protocol::Position position = old.position();
  if (options.script.phase.training == old.options_.script.phase.training) {
    next->is_behind_ = old.is_behind_;
    next->findings_ = old.findings_;
    std::erase_if(next->findings_, [](const protocol::Finding& each) {
      using enum protocol::Finding::Effect;
      return each.effect == Checked || each.effect == Sliced;
    });
  } else {
    position = {.step = position.step, .is_exact = position.is_exact};
    add(position.trained, {0, position.step * options.script.units});
  }
  next->stepper_.begin_at(std::move(position));
  old.out_.begin(now, old.outputs_);
  old.stepper_.close_links();
  next->outputs_ = std::move(old.outputs_);
  next->is_linked_ = old.is_linked_;
  next->unanswered_ = old.unanswered_;
  next->waits_until_ = old.waits_until_;
  next->saves_ = old.saves_;
  next->leaving_ = old.leaving_;
  next->ending_ = old.ending_;
  next->out_.begin(now, next->outputs_);
  if (next->is_linked_ && !next->ending_) next->enroll();
  worker = std::move(next);
}

// ---- the link ----

void Worker::on(const Started&) {
  out_.emit(Connect{kCoordinator, options_.coordinator});
  out_.emit(SetTimer{TimerId::Tick, out_.now() + kHeartbeat});
}

void Worker::on(const PeerUp& up) {
  if (up.node != kCoordinator) return stepper_.link_up(up.node);
  is_linked_ = true;
  unanswered_ = 0;
  enroll();
}

void Worker::enroll() {
  if (!options_.script.phase.is_first()) ++unanswered_;
  out_.send(kCoordinator, options_.script);
  for (const protocol::Finding& finding : findings_) out_.send(kCoordinator, finding);
  if (decisions_) out_.send(kCoordinator, protocol::Decisions{}, decisions_);
  courier_.link_up();
  if (leaving_) out_.send(kCoordinator, protocol::Goodbye{});
}

void Worker::on(const PeerDown& down) {
  if (down.node != kCoordinator) return stepper_.link_down(down.node);
  out_.log(Level::Warning, cat("lost the coordinator: ", down.why));
  std::erase_if(outputs_, [](const Output& each) { return std::holds_alternative<Send>(each); });
  if (std::exchange(is_linked_, false)) waits_until_ = out_.now() + kTakeover;
  stepper_.abandon(0);
  stepper_.forget_rounding_errors();
  must_check_ = false;
  reported_.reset();
  courier_.link_down();
}

void Worker::on(const Received& received) {
  if (received.from != kCoordinator) {
    const auto* mean = std::get_if<protocol::Mean>(&received.message);
    if (mean == nullptr || !stepper_.take(received.from, *mean, received.payload))
      stepper_.link_down(received.from);
    return;
  }
  if (unanswered_ > 0 && !std::holds_alternative<protocol::Finish>(received.message)) {
    if (std::holds_alternative<protocol::Ready>(received.message)) --unanswered_;
    return;
  }
  std::visit([&](const auto& message) { take(message, received.payload); }, received.message);
}

void Worker::on(const TimerFired& fired) {
  if (fired.id != TimerId::Tick) return;
  const Time now = out_.now();
  out_.emit(SetTimer{TimerId::Tick, now + kHeartbeat});
  if (is_linked_) out_.send(kCoordinator, protocol::Ping{});
  stepper_.tick();
  stopwatch_.tick(now);
  const bool is_cut_off = !is_linked_ && !saves_ && now >= waits_until_;
  if (leaving_ && (now - leaving_->since > kLeaveDeadline || is_cut_off)) {
    return stop(leaving_->request.exit_code, leaving_->request.why);
  }
}

// A worker that drains trains on until the coordinator lets it go, so the run stays exact.
void Worker::on(const StopRequested& request) {
  saves_ = saves_ || (request.saves_cache && (position().step > 0 || courier_.spare()));
  if (!saves_ && !request.drains) return stop(request.exit_code, request.why);
  leaving_ = {request, out_.now()};
  if (request.drains && is_linked_) out_.send(kCoordinator, protocol::Goodbye{});
}

void Worker::stop(ExitCode exit_code, std::string why) {
  if (ending_) return;
  ending_ = {exit_code, std::move(why)};
  stepper_.abandon(0);
  out_.emit(*ending_);
}

// ---- messages ----

void Worker::take(const protocol::Assign& assign, const Payload&) {
  if (!stepper_.take(assign))
    stop(ExitCode::Bug, "the coordinator has assigned a round out of order");
}

void Worker::take(const protocol::Reroute& reroute, const Payload&) {
  if (!stepper_.take(reroute)) stop(ExitCode::Bug, "a route does not fit its round");
}

void Worker::take(const protocol::Mean& mean, const Payload& payload) {
  if (!stepper_.take(kCoordinator, mean, payload))
    stop(ExitCode::Bug, "a mean does not fit this model");
}

void Worker::take(const protocol::Merged& merged, const Payload& payload) {
  if (!stepper_.take(merged, payload)) stop(ExitCode::Bug, "a merge does not fit this model");
}

void Worker::take(const protocol::ReplicaOffer& offer, const Payload&) {
  if (offer.round > 0) over_.reset();
  if (!courier_.take(offer)) stop(ExitCode::Bug, "a replica does not fit this model");
}

void Worker::take(const protocol::Chunk& chunk, const Payload& payload) {
  if (!courier_.take(chunk, payload)) stop(ExitCode::Bug, "a chunk does not fit its replica");
}

void Worker::take(const protocol::Decisions&, const Payload& payload) {
  decisions_ = new_decisions_ = payload;
}

void Worker::take(const protocol::Probe& probe, const Payload& payload) {
  out_.send(kCoordinator, probe, payload);
}

// The driver ends the script. Until the run lets it go, the worker can still give its replica.
void Worker::take(const protocol::Interrupt& interrupt, const Payload&) {
  if (!interrupt.restarts || leaving_) return;
  on(StopRequested{.exit_code = ExitCode::Failed, .why = interrupt.why, .drains = true});
}

void Worker::take(const protocol::Expelled& expelled, const Payload&) {
  stop(ExitCode::Failed, expelled.incarnation == 0 ? "the run has refused it" : expelled.why);
}

void Worker::leave(const std::string& why) {
  leaving_ ? stop(leaving_->request.exit_code, leaving_->request.why) : stop(ExitCode::Ok, why);
}

// The first report on a link must not come before an old merge that is still to be applied.
void Worker::report() {
  const bool is_settled = loop_ && !stepper_.is_in_step() && doing_ == Action::Wait &&
                          (reported_ || !stepper_.has_rounds()) && !stepper_.awaits_origin();
  if (!is_linked_ || ending_ || !is_settled) return;
  protocol::Report report = stepper_.report();
  report.epoch = loop_->epoch;
  report.until = loop_->until;
  report.sync_step = loop_->sync_step;
  report.side_nanoseconds = static_cast<std::uint64_t>(stopwatch_.side_work().count());
  report.has_ended = loop_->has_ended && !stepper_.has_rounds();
  report.is_sound = loop_->is_sound;
  const auto news = [](const protocol::Report& r) {
    return std::tie(r.finished, r.released, r.epoch, r.until, r.sync_step, r.has_ended);
  };
  if (reported_ && news(*reported_) == news(report)) return;
  if (report.refused_norm) stepper_.forget_refusal();
  out_.send(kCoordinator, *(reported_ = std::move(report)));
}

// ---- between two steps ----

// Returns what the script must do before anything else.
std::optional<Action> Worker::duty() {
  if (ending_) return Action::Over;
  if (doing_ != Action::Wait) return doing_;
  stepper_.withdraw_step();
  if (const auto action = stepper_.merge()) return action;
  if (courier_.wants_snapshot() || saves_) return Action::Snapshot;
  if (!courier_.has_delivery() || loop_->has_ended) return std::nullopt;
  const std::optional<Courier::Delivery> delivery = courier_.hand_over();
  if (!delivery) return Action::Wait;
  if (!delivery->replica.model) {
    if (delivery->replica.base != stepper_.base_id()) {
      stop(ExitCode::Bug, "a replica needs weights that this worker does not have");
      return Action::Over;
    }
    std::ranges::copy(base(), model().begin());
  }
  auto to = std::as_writable_bytes(model()).begin();
  read_in_slices(delivery->replica.model,
                 [&](std::span<const std::byte> bytes) { to = std::ranges::copy(bytes, to).out; });
  restoring_ = delivery->replica.state;
  stepper_.restore(delivery->replica.position, delivery->round);
  return Action::Restore;
}

// Merges the local steps so far, and then abandons all rounds. It returns null when that is done.
std::optional<Action> Worker::wind_down() {
  stepper_.cut();
  if (const auto action = duty()) return action;
  if (stepper_.has_unmerged_steps()) return Action::Wait;
  stepper_.abandon(0);
  return std::nullopt;
}

Action Worker::answer(Action action) {
  if (action == Action::Restore) loop_.reset();  // The old loop does not fit the new position.
  report();
  const bool needs_done = action == Action::ReadModel || action == Action::ReadChange ||
                          action == Action::Snapshot || writes(action);
  if (action == Action::Train) stopwatch_.begin_step(turn().step, count_of(turn().parts));
  if (action == Action::Train || action == Action::Return) stopwatch_.start(out_.now());
  if (needs_done && std::exchange(doing_, action) != action) doing_since_ = out_.now();
  is_behind_ = action == Action::Behind || (is_behind_ && action != Action::Restore);
  return action;
}

Action Worker::next(Time now, std::uint64_t epoch, std::uint64_t until, std::uint64_t sync_step) {
  out_.begin(now, outputs_);
  stopwatch_.end_lap(now);
  loop_ = {.epoch = epoch, .until = until, .sync_step = sync_step};
  if (!is_behind_) stepper_.set_epoch(epoch);
  const bool is_over = over_ && over_->epoch == epoch && over_->until == until;
  if (!is_over && !courier_.has_delivery()) stepper_.release(roll_call_);
  report();
  const bool is_flushed = stepper_.has_rounds() && stepper_.report().released < flushed_;
  if (const auto action = is_flushed ? wind_down() : duty()) return answer(*action);
  if (std::exchange(must_check_, false)) return answer(Action::Check);
  if (is_over) {
    return answer(over_->run_epoch > epoch ? Action::Behind : Action::Return);
  }
  if (is_behind_) stepper_.abandon(0);  // A round may have crossed the report that says so.
  if (sync_step > 0 && position().step >= sync_step && !stepper_.has_rounds())
    return answer(Action::Return);
  return answer(stepper_.begin_step(until));
}

Action Worker::flush(Time now) {
  out_.begin(now, outputs_);
  if (!loop_) return Action::Return;
  stopwatch_.end_lap(now);
  stepper_.withdraw_step();
  stepper_.cut();
  if (ending_) return Action::Over;
  if (const auto action = stepper_.merge()) return answer(*action);
  return answer(stepper_.has_unmerged_steps() ? Action::Wait : Action::Return);
}

Action Worker::finish(Time now, bool is_sound) {
  out_.begin(now, outputs_);
  if (!loop_ || !loop_->has_ended) {
    // A script that fails in a copy has half a replica.
    if (writes(doing_)) {
      stop(ExitCode::Failed, "the script has failed while it loaded the model");
    }
    doing_ = Action::Wait;
    if (!is_sound) stepper_.abandon(0);
  }
  const Loop last = loop_.value_or(Loop{position().epoch});
  loop_ = {last.epoch, last.until, true, is_sound, last.sync_step};
  stepper_.withdraw_step();
  return answer(wind_down().value_or(Action::Wait));
}

void Worker::done(Time now, Replica snapshot) {
  out_.begin(now, outputs_);
  const Action action = std::exchange(doing_, Action::Wait);
  restoring_ = nullptr;
  if (ending_) return;
  if (action == Action::Snapshot) {
    if (!snapshot.model) snapshot.model = copy_of(std::as_bytes(model()), pool_);
    snapshot.position = position();
    if (position().weights == stepper_.base_id() || std::ranges::equal(model(), base()))
      snapshot.base = stepper_.base_id();
    give_replica(snapshot);
  }
  if (action == Action::ReadChange || action == Action::CorrectModel)
    count_overhead(now - doing_since_);
  const bool is_for_merge =
      action != Action::Wait && action != Action::Snapshot && action != Action::Restore;
  if (is_for_merge && !stepper_.done()) {
    const std::string why =
        "the model is not finite after a local step; a smaller learning rate, or "
        "--exact, may help";
    out_.send(kCoordinator, protocol::Failed{ExitCode::Failed, why});
    stop(ExitCode::Failed, why);
  }
  report();
}

void Worker::give_replica(const Replica& replica) {
  courier_.give(replica);
  if (!std::exchange(saves_, false)) return;
  const std::optional<Replica>& spare = courier_.spare();
  const bool is_spare_better =
      spare && count_of(spare->position.trained) > count_of(replica.position.trained);
  out_.emit(Save{Save::When::Running, to_checkpoint(is_spare_better ? *spare : replica,
                                                    options_.script, options_.seed)});
  if (leaving_ && !leaving_->request.drains)
    stop(leaving_->request.exit_code, leaving_->request.why);
}

// ---- in a step ----

void Worker::ready(Time now, std::size_t offset, double weight) {
  out_.begin(now, outputs_);
  stepper_.ready(offset, weight);
}

Outcome Worker::await_mean(Time now) {
  out_.begin(now, outputs_);
  stopwatch_.stop(now);
  const Outcome outcome = stepper_.await_mean();
  if (outcome != Outcome::Wait) stopwatch_.start(now);
  return outcome;
}

void Worker::end_step(Time now, std::vector<float> sample) {
  out_.begin(now, outputs_);
  stepper_.end_step(std::move(sample));
  report();
}

void Worker::abort_step(Time now) {
  out_.begin(now, outputs_);
  stepper_.abort_step();
  report();
}

void Worker::share_decisions(Time now, Payload decisions) {
  out_.begin(now, outputs_);
  decisions_ = std::move(decisions);
  if (is_linked_) out_.send(kCoordinator, protocol::Decisions{}, decisions_);
}

void Worker::add_finding(Time now, protocol::Finding finding) {
  out_.begin(now, outputs_);
  const bool is_new =
      findings_.size() < kMaxFindings && std::ranges::count(findings_, finding) == 0;
  const bool is_answer = finding.effect == protocol::Finding::Effect::Checked;
  if (is_linked_ && (is_new || is_answer)) out_.send(kCoordinator, finding);
  if (is_new) findings_.push_back(std::move(finding));
}

}  // namespace paceline::core::lockstep
