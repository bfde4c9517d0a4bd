#include "paceline/sim/lockstep/script.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

#include "paceline/algo/coding/sketch.h"
#include "paceline/base/copy.h"
#include "paceline/base/finite.h"
#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/protocol/validate.h"

namespace paceline::sim::lockstep {
namespace {

using core::lockstep::Action;
using core::lockstep::count_of;

std::uint64_t capacity_of(const Setup& setup, WorkerId id) {
  return setup.capacities.empty() ? setup.program.units
                                  : setup.capacities[id.value % setup.capacities.size()];
}

// The simulated models have no buffers, and are one segment.
void carry_out(const core::lockstep::MergeTask& task, const core::lockstep::Layout& layout,
               std::span<float> weights, std::span<float> base) {
  namespace sparse = compression::sparse;
  const std::uint32_t depth = layout.shape().depth;
  const bool has_weights = task.kind == core::lockstep::MergeTask::Kind::Merge;
  const sparse::Run run{weights.data(), static_cast<std::uint32_t>(weights.size()), 0};
  for (const auto& [delta, to_base, to_weights] : task.terms) {
    std::vector<std::byte> blocks(sparse::Shape{depth, delta->groups}.bytes(base.size()));
    std::vector<float> values(blocks.empty() ? base.size() : 0);
    core::lockstep::DeltaReader(*delta, layout)
        .read(blocks.empty() ? std::as_writable_bytes(std::span(values)) : blocks);
    const sparse::Term term{blocks.data(), delta->groups, to_base, to_weights};
    if (!blocks.empty())
      sparse::Merge{{&run, has_weights ? 1U : 0}, base, {&term, 1}, {depth}}.run();
    for (std::size_t i = 0; i < values.size(); ++i) {
      base[i] += to_base * values[i];
      if (has_weights) weights[i] += (to_base + to_weights) * values[i];
    }
  }
  if (!task.out) return;
  if (const sparse::Shape shape{depth, task.out->delta().groups}; shape.groups > 0) {
    std::vector<std::byte> blocks(shape.bytes(base.size()));
    sparse::Merge{{&run, 1}, base, {}, shape, blocks.data()}.run();
    return task.out->write(blocks);
  }
  std::vector<float> change(weights.begin(), weights.end());
  compression::subtract(base, change);
  task.out->write(std::as_bytes(std::span(change)));
}

}  // namespace

Script::Script(const Setup& setup, WorkerId id, std::uint64_t process_id, StepClock& clock,
               Learner& learner, Listener& listener, BufferPool& pool)
    : setup_(setup),
      program_(setup.program),
      id_(id),
      clock_(clock),
      learner_(learner),
      listener_(listener),
      pool_(pool),
      script_{.process_id = process_id,
              .tensors = learner.tensors(),
              .units = program_.units,
              .least = program_.least,
              .grain = program_.grain,
              .capacity = capacity_of(setup, id),
              .epoch_steps = program_.epoch_steps,
              .last_step = program_.names_last_step ? program_.steps : 0,
              .checked_batch = program_.multiple > 0 ? program_.units : 0,
              .auditing = {program_.multiple > 0, program_.rehearses, !program_.rehearses}},
      worker_({to_string(kCoordinator), script_, 1, !setup.cluster.hosts.empty()}, pool),
      model_(learner.first_model(process_id)) {
  if (program_.multiple > 1)
    worker_.link().add_finding(
        {protocol::Finding::Effect::Multiple, "parts", "", program_.multiple});
}

std::optional<Time> Script::advance(Time now) {
  now_ = now;
  worker_.link().set_time(now);
  while (now >= busy_until_) {
    if (!(this->*state_)()) return std::nullopt;
  }
  return busy_until_;
}

bool Script::go(State state, Duration after) {
  state_ = state;
  busy_since_ = now_;
  busy_until_ = now_ + after;
  return true;
}

// Validation counts as idle, as if it ran on another machine.
protocol::Activity Script::activity(Time now) const {
  using Kind = protocol::Activity::Kind;
  const bool is_loading = hangs() || state_ == &Script::load;
  const bool is_idle = hangs()      ? !program_.hang->is_busy
                       : is_loading ? !program_.is_slow_load_busy
                                    : state_ == &Script::end_epoch;
  const auto lasted = static_cast<std::uint64_t>((now - hung_since_.value_or(busy_since_)).count());
  return {.kind = is_loading          ? Kind::Loading
                  : now < busy_until_ ? Kind::Computing
                                      : Kind::Waiting,
          .nanoseconds = lasted,
          .idle_nanoseconds = is_idle ? lasted : 0,
          .longest_load_nanoseconds = static_cast<std::uint64_t>(longest_load_.count())};
}

void Script::rescue() {
  if (state_ == &Script::rest && program_.hang->gives_replica) go(&Script::give_replica);
}

void Script::check(std::string wrong) {
  if (!wrong.empty()) listener_.fail(cat(wrong, " (worker ", id_, ")"));
}

// ---- between two steps ----

bool Script::is_past_break(std::uint64_t step) const {
  return program_.breaks_after > 0 && step >= loop_.first + program_.breaks_after;
}

// A script with a loader runs a number of epochs. One without a loader counts its steps.
bool Script::ask() {
  const std::uint64_t epochs =
      program_.epoch_steps == 0 ? 1 : (program_.steps - 1) / program_.epoch_steps + 1;
  const bool counts_steps = program_.epoch_steps == 0 && !program_.names_last_step;
  if (loop_.epoch >= epochs || (counts_steps && worker_.script().position.step >= program_.steps)) {
    return go(&Script::finish);
  }
  if (setup_.second_phase && loop_.epoch >= setup_.second_phase->epoch && script_.phase.is_first())
    begin_phase();
  std::uint64_t until =
      program_.epoch_steps > 0 ? loop_.first + program_.epoch_steps : protocol::kMaxSteps;
  if (program_.names_last_step) until = std::min(until, program_.steps);
  const std::uint64_t sync = sync_step();
  const auto is_due = [&] { return sync > 0 && worker_.script().position.step >= sync; };
  if (is_due()) return go(&Script::validate);
  const Action action = worker_.loop().next(loop_.epoch, until, sync);
  if (action == Action::Return && is_due()) return go(&Script::validate);
  if (action == Action::Train) return begin_step();
  if (action == Action::Audit) return go(&Script::end_audit, begin_readings());
  if (action != Action::Return && action != Action::Behind) return serve(action);
  listener_.note(cat(action == Action::Return ? "ends" : "passes", " epoch ", loop_.epoch));
  if (action == Action::Return) {
    listener_.returned(loop_.epoch, model_);
    return after_validation(&Script::end_epoch);
  }
  const bool is_over = worker_.loop().run_epoch() == core::lockstep::kAfterTraining;
  if (id_.value == 0 && !is_over) listener_.missed(cat("the end of epoch ", loop_.epoch));
  return go(is_over ? &Script::finish : &Script::end_epoch, program_.copy);
}

std::uint64_t Script::sync_step() const {
  const std::uint64_t period = program_.validates_every;
  return period == 0 ? 0 : (std::max(validated_, loop_.first) / period + 1) * period;
}

bool Script::validate() {
  const Action action = worker_.loop().flush();
  if (action != Action::Return) return serve(action);
  if (id_.value == 0 && worker_.script().position.step != sync_step())
    listener_.missed(cat("step ", sync_step()));
  return after_validation(&Script::ask);
}

bool Script::after_validation(State next) {
  validated_ = worker_.script().position.step;
  if (id_.value != 0) return go(next);
  const bool stops = program_.main_stops_at > 0 && validated_ >= program_.main_stops_at;
  return go(stops ? &Script::finish : next, program_.validation);
}

// The model stays the same, so that the Judge can follow it through both phases.
void Script::begin_phase() {
  const std::uint64_t step = worker_.script().position.step;
  script_.phase = setup_.second_phase->is_new_training
                      ? protocol::ScriptPhase{.training = 1, .first_step = step}
                      : protocol::ScriptPhase{.growth = 1};
  script_.phase.step = step;
  script_.phase.epoch = loop_.epoch;
  // Nobody can train the backlog when a script ends a training without notice.
  if (setup_.second_phase->is_new_training && program_.breaks_after > 0)
    learner_.skipped(
        core::lockstep::gaps(worker_.script().position.trained, step * program_.units));
  script_.process_id = ~script_.process_id;
  listener_.note(cat("begins a phase at step ", step));
  worker_.begin_phase(script_);
}

// A sketch depends on the audited weights, so an audit fails if its workers have different ones.
// Returns the time of the readings.
Duration Script::begin_readings() {
  const core::lockstep::Turn& turn = worker_.script().turn;
  const protocol::Audit& audit = turn.audit;
  if (audit.number != 0 && audit.number != audited_.first) {
    const double squares = program_.garbage ? 0 : sum_of_squares(model_.weights());
    audited_ = {audit.number, static_cast<float>(1 + std::sqrt(squares))};
  }
  const bool differs = worker_.script().position.step >= program_.parts_differ_from.value_or(~0ULL);
  Duration total{};
  for (const auto& [index, range] : audit.tasks) {
    const auto size = static_cast<float>(range.count);
    const bool is_real = !turn.parts.empty() && !audit.is_controlled;
    const Duration took =
        is_real ? Duration{} : clock_.next(now_, size / static_cast<double>(program_.units));
    total += took + (audit.number == 0 ? compile(range.count) : Duration{});
    sketches_.push_back({.audit = audit.number,
                         .task = index,
                         .entries = {{size, {audited_.second / (differs ? size : 1)}}},
                         .tolerance = 1e-4,
                         .is_noisy = program_.is_noisy,
                         .nanoseconds = static_cast<std::uint64_t>(took.count())});
  }
  return total;
}

void Script::send_sketches() {
  for (const protocol::Sketch& sketch : std::exchange(sketches_, {})) worker_.link().send(sketch);
}

bool Script::end_audit() {
  listener_.note("has audited apart");
  send_sketches();
  return go(&Script::ask);
}

bool Script::flush() {
  const Action action = worker_.loop().flush();
  if (action != Action::Return) return serve(action);
  listener_.note(cat("leaves epoch ", loop_.epoch, " at step ", worker_.script().position.step));
  return after_validation(&Script::end_epoch);
}

bool Script::end_epoch() {
  ++loop_.epoch;
  loop_.first = worker_.script().position.step;
  return go(&Script::ask);
}

bool Script::finish() {
  const Action action = worker_.loop().finish(!has_failed_);
  if (!std::exchange(has_ended_, true)) listener_.ended(has_failed_);
  return serve(action);
}

// Messages may arrive while the script copies.
bool Script::serve(Action action) {
  if (action == Action::Wait) return false;
  if (action == Action::Over) return go(&Script::rest);
  copying_ = action;
  after_copy_ = state_;
  return go(&Script::copy, program_.copy);
}

bool Script::copy() {
  if (copying_ == Action::Merge) return merge();
  using core::lockstep::BaseRole;
  const BaseRole role = worker_.script().base_role;
  const auto optimizer = std::as_writable_bytes(std::span(model_.optimizer));
  Payload model;
  MutablePayload state;
  if (copying_ != Action::Restore) {
    const std::span values(role == BaseRole::Source ? base_ : model_.values);
    if (copying_ != Action::BriefSnapshot) model = copy_of(std::as_bytes(values), pool_);
    loop_.momentum = model_.momentum;
    state = pool_.take(sizeof loop_ + optimizer.size());
    copy_to(optimizer, state->bytes().subspan(sizeof loop_).begin());
    std::memcpy(state->bytes().data(), &loop_, sizeof loop_);
  } else {
    const core::lockstep::Replica& replica = worker_.loop().restoring();
    copy_to(role == BaseRole::Source ? base_ : floats(replica.model), model_.values.begin());
    if (role == BaseRole::Target) base_ = model_.values;
    std::memcpy(&loop_, replica.state->bytes().data(), sizeof loop_);
    model_.momentum = loop_.momentum;
    copy_to(replica.state->bytes().subspan(sizeof loop_), optimizer.begin());
    listener_.note(
        cat("restores step ", worker_.script().position.step, " of epoch ", loop_.epoch));
    listener_.restored(std::exchange(had_, worker_.script().position), worker_.script().position);
  }
  worker_.loop().done({.model = model,
                       .state = state,
                       .essential_bytes = sizeof loop_,
                       .base = model_.values == base_});
  if (worker_.link().ending()) return go(&Script::rest);
  if (copying_ == Action::Restore) check(learner_.check(model_.values, worker_.script().position));
  return go(after_copy_);
}

bool Script::merge() {
  using Kind = core::lockstep::MergeTask::Kind;
  const core::lockstep::Merger& merger = worker_.script().merger;
  const Kind kind = merger.task().kind;
  if (kind <= Kind::Adopt) base_ = model_.values;
  if (kind == Kind::LoadBase) model_.values = base_;
  if (kind == Kind::Merge || kind == Kind::MoveBase)
    carry_out(merger.task(), worker_.script().layout, model_.values, base_);
  const auto hash = [&](std::span<const float> values) -> std::uint64_t {
    if (kind != Kind::AdoptOrigin) return 0;
    return std::stoull(sha256_hex(std::as_bytes(values)).substr(0, 16), nullptr, 16);
  };
  worker_.loop().end_task(std::sqrt(sum_of_squares(base_)), hash(base_), hash(model_.optimizer));
  if (worker_.link().ending()) return go(&Script::rest);
  if ((kind == Kind::Merge || kind == Kind::LoadBase) && !merger.has_tasks())
    check(learner_.check(model_.values, worker_.script().position));
  return go(after_copy_);
}

// ---- in a step ----

bool Script::begin_step() {
  const core::lockstep::Turn& turn = worker_.script().turn;
  if (!turn.is_extra && is_past_break(turn.step)) return go(&Script::flush);
  // With whole batches a script that counts its steps may be given one after its last.
  if (!turn.is_extra && turn.step >= program_.steps) return go(&Script::finish);
  std::string parts;
  for (const protocol::Range& part : turn.parts) {
    parts += cat(" ", part.begin, "+", part.count);
    if (program_.multiple > 0 && part.count % program_.multiple != 0)
      check(cat("promise 4: the script forbids a part of ", part.count, " positions"));
    if (turn.mode == protocol::Mode::Coded || part.count >= program_.least) continue;
    check(cat("promise 4: a part has only ", part.count, " positions"));
  }
  listener_.note(cat(turn.is_replay ? "replays " : "", turn.is_extra ? "extra step " : "step ",
                     turn.step, ":", parts));
  if (turn.mode != protocol::Mode::Coded && count_of(turn.parts) > capacity_of(setup_, id_)) {
    check(cat("promise 4: a step has ", count_of(turn.parts), " positions"));
  }
  began_ = now_;
  ++steps_;
  is_void_ = false;
  exchanges_ = 0;
  tallies_.clear();
  passes_ = 0;
  const auto workers = static_cast<std::uint32_t>(setup_.cluster.speeds.size());
  const std::optional<Hang>& hang = program_.hang;
  // The run only names a loader that is busy with its first batch.
  if (hang && hang->worker == id_.value && turn.step >= hang->step &&
      (!hang->is_busy || longest_load_ > Duration{}) && listener_.may_hang()) {
    hung_since_ = now_;
    return go(&Script::rest);
  }
  if (!program_.skips(turn.step, id_.value, workers)) {
    const bool is_slow = turn.step % 7 == 6 && turn.step / 7 % workers == id_.value;
    return go(&Script::load, is_slow ? program_.slow_load : Duration{});
  }
  learner_.skipped(turn.parts);
  begin_readings();
  return go(&Script::end_step, std::chrono::milliseconds(1));
}

bool Script::load() {
  longest_load_ = std::max({longest_load_, busy_until_ - busy_since_, Duration{1}});
  const Duration readings = begin_readings();
  worker_.rounds().count_overhead(readings);
  return go(&Script::begin_pass, readings);
}

core::lockstep::Ranges Script::parts_of_pass() const {
  const core::lockstep::Turn& turn = worker_.script().turn;
  if (turn.mode != protocol::Mode::Coded || turn.parts.empty()) return turn.parts;
  return {turn.parts[passes_]};
}

bool Script::begin_pass() {
  const core::lockstep::Ranges parts = parts_of_pass();
  learner_.gradient(model_, parts, exchanges_ + 1 == program_.exchanges, is_shared(),
                    worker_.script().model());
  spoil(false);
  sketch_gradient();
  const std::uint64_t size = worker_.script().turn.is_replay ? program_.least : count_of(parts);
  const double part = static_cast<double>(size) / static_cast<double>(program_.units);
  half_ = clock_.next(now_, part) / (2 * program_.exchanges);
  if (size > 0) half_ += compile(size) / 2;
  return go(&Script::send_half, half_);
}

Duration Script::compile(std::uint64_t size) {
  const bool is_new = sizes_.insert(size).second;
  return is_new && sizes_.size() <= program_.static_sizes ? program_.resize : Duration{};
}

void Script::sketch_gradient() {
  std::span<float> rest = worker_.script().model();
  const core::lockstep::SketchShapes& shapes = worker_.script().turn.sketches;
  for (std::uint32_t i = 0; i < script_.tensors.size(); ++i) {
    const TensorShape tensor = script_.tensors[i].matrix();
    if (shapes.contains(i)) {
      const std::vector<float> sketch = coding::LayerSketch(tensor, shapes.at(i)).of(rest);
      std::ranges::copy(rest.subspan(tensor.size()), std::ranges::copy(sketch, rest.begin()).out);
    }
    rest = rest.subspan(shapes.contains(i) ? shapes.at(i).size() : tensor.size());
  }
}

// A failed check makes the step void, as it does for a real script under a code.
bool Script::rebuild_gradient() {
  core::lockstep::ScriptState& state = worker_.script();
  std::span<float> rest = state.model();
  for (std::uint32_t i = 0; i < script_.tensors.size(); ++i) {
    const TensorShape tensor = script_.tensors[i].matrix();
    if (state.turn.sketches.contains(i)) {
      coding::LayerSketch layer(tensor, state.turn.sketches.at(i));
      std::vector<float> mean(tensor.size());
      if (!layer.rebuild(rest, coding::kTolerance, mean)) state.high_ranks.insert(i);
      std::shift_right(rest.begin(), rest.end(),
                       static_cast<std::ptrdiff_t>(mean.size() - layer.size()));
      std::ranges::copy(mean, rest.begin());
    }
    rest = rest.subspan(tensor.size());
  }
  return state.high_ranks.empty();
}

bool Script::send_half() {
  const auto weight = static_cast<double>(count_of(parts_of_pass()));
  const core::lockstep::Turn& turn = worker_.script().turn;
  sum_ = worker_.open_step().begin_collective() ? std::make_shared<std::vector<double>>() : nullptr;
  if (sum_) start_collective(weight);
  if (turn.mode == protocol::Mode::Exact && !sum_)
    worker_.open_step().ready(worker_.script().vector.size() / 2, weight);
  const auto& fails = program_.fails;
  has_failed_ = fails && fails->first == id_.value && turn.step >= fails->second;
  return go(has_failed_ ? &Script::finish : &Script::end_pass, half_);
}

bool Script::end_pass() {
  const auto weight = static_cast<double>(count_of(parts_of_pass()));
  if (!is_shared()) {
    if (weight > 0) update(weight);
    return go(&Script::end_exchange);
  }
  worker_.open_step().vote(vote());
  if (sum_) {
    worker_.open_step().offer(weight,
                              weight > 0 ? std::sqrt(sum_of_squares(worker_.script().model())) : 0);
    if (!sum_->empty()) worker_.open_step().gathered();
  } else {
    worker_.open_step().ready(0, weight);
  }
  const core::lockstep::Turn& turn = worker_.script().turn;
  const bool has_more = turn.mode == protocol::Mode::Coded && ++passes_ < turn.parts.size();
  return go(has_more && !worker_.open_step().has_outcome() ? &Script::begin_pass
                                                           : &Script::await_mean);
}

void Script::start_collective(double weight) {
  const protocol::Group group = worker_.script().group;
  listener_.all_reduce(group, weight, [=, this, own = sum_](const std::vector<double>& sum) {
    if (own != sum_ || !worker_.link().is_up()) return;
    *sum_ = sum;
    if (sum.empty()) {
      worker_.link().out().send(kCoordinator, protocol::Group{.id = group.id, .problem = "fault"});
    } else if (state_ == &Script::await_mean) {
      worker_.open_step().gathered();
    }
  });
}

bool Script::await_mean() {
  const core::lockstep::Outcome outcome = worker_.loop().await_mean();
  if (outcome == core::lockstep::Outcome::Wait) return false;
  const auto sum = std::exchange(sum_, nullptr);
  if (outcome == core::lockstep::Outcome::Resend) return go(&Script::end_pass);
  is_void_ = outcome == core::lockstep::Outcome::Void || !rebuild_gradient();
  if (is_void_) return go(&Script::end_exchange);
  const protocol::Commit& commit = worker_.script().commit;
  if (sum && sum->empty()) check("promise 2: an all-reduce is committed before its end");
  for (std::size_t i = 0; sum && commit.weight > 0 && i < sum->size(); ++i)
    worker_.script().model()[i] = static_cast<float>((*sum)[i] / commit.weight);
  if (commit.tally.result.seeds != vote().seeds) check("promise 2: a tally lacks its votes");
  tallies_.push_back(commit.tally);
  update(commit.weight);
  return go(&Script::end_exchange);
}

// The seeds name the exchange. The skips make the tally depend on whose votes count.
protocol::Vote Script::vote() const {
  const std::uint64_t exchange = worker_.script().turn.step * program_.exchanges + exchanges_ + 1;
  return {.skips = {.update = (exchange + id_.value) % 5 == 0},
          .certainty = protocol::Certainty::Counted,
          .seeds = static_cast<double>(exchange)};
}

void Script::spoil(bool is_after_exchange) {
  const std::optional<Garbage>& garbage = program_.garbage;
  if (!garbage || garbage->worker != id_.value || garbage->is_after_exchange != is_after_exchange)
    return;
  if (steps_ > garbage->from && steps_ - garbage->from <= garbage->steps)
    worker_.script().model()[1] = garbage->value;
}

void Script::update(double weight) {
  spoil(true);
  const bool is_screened = worker_.script().turn.is_screened;
  is_void_ = is_screened &&
             !worker_.open_step().may_apply(std::sqrt(sum_of_squares(worker_.script().model())));
  if (is_void_) return;
  worker_.open_step().pin();
  learner_.update(model_, worker_.script().model(), weight, worker_.script().turn.step);
}

bool Script::end_exchange() {
  passes_ = 0;
  return go(++exchanges_ < program_.exchanges ? &Script::begin_pass : &Script::end_step);
}

bool Script::end_step() {
  send_sketches();
  if (is_void_) {
    worker_.loop().abort_step();
  } else {
    worker_.loop().end_step({model_.weights().begin(), model_.weights().end()});
  }
  const protocol::Position& position = worker_.script().position;
  const bool has_trained = std::exchange(had_, position).trained != position.trained;
  // After a skipped step only the coordinator knows whether the others have skipped it too.
  if (exchanges_ > 0) check(learner_.check(model_.values, position));
  if (!is_void_ && !tallies_.empty()) check(learner_.check_tallies(tallies_, position));
  listener_.stepped(id_, began_, position, has_trained);
  const bool breaks = !program_.breaks_in_step && is_past_break(position.step);
  return go(breaks ? &Script::flush : &Script::ask);
}

}  // namespace paceline::sim::lockstep
