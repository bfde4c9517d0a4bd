#include "tests/sim/lockstep/test_script.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/protocol/validate.h"

namespace paceline::sim::lockstep {
namespace {

using paceline::lockstep::Action;
using paceline::lockstep::count_of;

std::uint64_t capacity_of(const Setup& setup, WorkerId id) {
  return setup.capacities.empty() ? setup.program.global_batch
                                  : setup.capacities[id.value % setup.capacities.size()];
}

protocol::Enroll enroll_of(const Setup& setup, WorkerId id, std::uint64_t process_id,
                           const Learner& learner) {
  const Program& program = setup.program;
  return {.process_id = process_id,
          .tensors = learner.tensors(),
          .global_batch = program.global_batch,
          .min_part = program.min_part,
          .grain = program.grain,
          .capacity = capacity_of(setup, id),
          .epoch_steps = program.epoch_steps,
          .last_step = program.names_last_step ? program.steps : 0,
          .checked_batch =
              program.multiple > 0 && !program.has_single_samples ? program.global_batch : 0,
          .auditing = {program.multiple > 0, program.can_add_dry_runs, program.may_count}};
}

}  // namespace

// The costs are log-uniform, with a mean of 1.
double Program::work(protocol::Range positions) const {
  const double width = std::sqrt(3.0) * effort.spread;
  double sum = 0;
  for (std::uint64_t at = positions.begin, end = at + positions.count; at < end;) {
    const std::uint64_t count = std::min(end - at, grain - at % grain);
    const double cost =
        width == 0 ? 1
                   : std::exp(width * (2 * Rng(at / grain).unit() - 1)) * width / std::sinh(width);
    sum += effort.per_pass * static_cast<double>(grain) +
           (1 - effort.per_pass) * cost * static_cast<double>(count);
    at += count;
  }
  return sum / static_cast<double>(global_batch);
}

TestScript::TestScript(const Setup& setup, WorkerId id, std::uint64_t process_id, StepClock& clock,
                       Learner& learner, Listener& listener, BufferPool& pool)
    : Script({.id = id,
              .enroll = enroll_of(setup, id, process_id, learner),
              .keeps_origin = !setup.cluster.hosts.empty(),
              .exchanges = setup.program.exchanges,
              .copy = setup.program.copy,
              .fail = std::bind_front(&Listener::fail, &listener)},
             clock, learner, pool),
      setup_(setup),
      program_(setup.program),
      listener_(listener) {
  if (program_.multiple > 1)
    worker_.link().add_finding(
        {protocol::Finding::Effect::Multiple, "parts", "", program_.multiple});
}

// Validation counts as idle, as if it ran on another machine.
protocol::ScriptActivity TestScript::activity(Time now) const {
  using Kind = protocol::ScriptActivity::Kind;
  const bool is_loading = hangs() || state_ == &TestScript::load;
  const bool is_idle = hangs()      ? !program_.hang->is_busy
                       : is_loading ? !program_.is_slow_load_busy
                                    : state_ == &TestScript::end_epoch;
  const auto lasted = static_cast<std::uint64_t>((now - hung_since_.value_or(busy_since_)).count());
  return {.kind = is_loading          ? Kind::Loading
                  : now < busy_until_ ? Kind::Computing
                                      : Kind::Waiting,
          .nanoseconds = lasted,
          .idle_nanoseconds = is_idle ? lasted : 0,
          .longest_load_nanoseconds = static_cast<std::uint64_t>(longest_load_.count())};
}

void TestScript::rescue() {
  if (state_ == &TestScript::rest && program_.hang->gives_replica) go(&TestScript::give_replica);
}

// ---- between two steps ----

bool TestScript::is_past_break(std::uint64_t step) const {
  return program_.breaks_after > 0 && step >= loop_.first + program_.breaks_after;
}

// A script with a loader runs a number of epochs. One without a loader counts its steps.
bool TestScript::ask() {
  const std::uint64_t epochs =
      program_.epoch_steps == 0 ? 1 : (program_.steps - 1) / program_.epoch_steps + 1;
  const bool counts_steps = program_.epoch_steps == 0 && !program_.names_last_step;
  if (loop_.epoch >= epochs || (counts_steps && worker_.script().position.step >= program_.steps)) {
    return go(&TestScript::finish);
  }
  if (setup_.second_phase && loop_.epoch >= setup_.second_phase->epoch &&
      options_.enroll.phase.is_first())
    begin_phase();
  std::uint64_t until =
      program_.epoch_steps > 0 ? loop_.first + program_.epoch_steps : protocol::kMaxSteps;
  if (program_.names_last_step) until = std::min(until, program_.steps);
  const std::uint64_t sync = sync_step();
  const auto is_due = [&] { return sync > 0 && worker_.script().position.step >= sync; };
  if (is_due()) return go(&TestScript::validate);
  const Action action = worker_.loop().next(loop_.epoch, until, sync);
  if (action == Action::Return && is_due()) return go(&TestScript::validate);
  if (action == Action::Train) return take_assignment();
  if (action == Action::Audit || action == Action::Calibrate)
    return go(&TestScript::end_audit, begin_audit_passes());
  if (action != Action::Return && action != Action::Behind) return serve(action);
  listener_.note(cat(action == Action::Return ? "ends" : "passes", " epoch ", loop_.epoch));
  if (action == Action::Return) {
    listener_.returned(loop_.epoch, model_);
    return after_validation(&TestScript::end_epoch);
  }
  const bool is_over = worker_.loop().run_epoch() == paceline::lockstep::kAfterTraining;
  if (options_.id.value == 0 && !is_over) listener_.missed(cat("the end of epoch ", loop_.epoch));
  return go(is_over ? &TestScript::finish : &TestScript::end_epoch,
            program_.copy + (is_over ? Duration{} : evaluation()));
}

Duration TestScript::own_steps(double count) const {
  const std::vector<Speed>& speeds = setup_.cluster.speeds;
  return from_seconds(count * to_seconds(mean_of(speeds[options_.id.value % speeds.size()].step)));
}

Duration TestScript::warm_up() {
  return own_steps(std::exchange(is_warm_, true) ? 0 : program_.effort.cold);
}

Duration TestScript::evaluation() const {
  return own_steps(options_.id.value == 0 || !program_.can_add_dry_runs ? program_.effort.evaluation
                                                                        : 0);
}

std::uint64_t TestScript::sync_step() const {
  const std::uint64_t period = program_.validates_every;
  return period == 0 ? 0 : (std::max(validated_, loop_.first) / period + 1) * period;
}

bool TestScript::validate() {
  const Action action = worker_.loop().flush();
  if (action != Action::Return) return serve(action);
  if (options_.id.value == 0 && worker_.script().position.step != sync_step())
    listener_.missed(cat("step ", sync_step()));
  return after_validation(&TestScript::ask);
}

bool TestScript::after_validation(State next) {
  validated_ = worker_.script().position.step;
  if (options_.id.value != 0) return go(next, evaluation());
  const bool stops = program_.main_stops_at > 0 && validated_ >= program_.main_stops_at;
  return go(stops ? &TestScript::finish : next, program_.validation + evaluation());
}

// The model stays the same, so that the Judge can follow it through both phases.
void TestScript::begin_phase() {
  const std::uint64_t step = worker_.script().position.step;
  options_.enroll.phase = setup_.second_phase->is_new_training
                              ? protocol::ScriptPhase{.training = 1, .first_step = step}
                              : protocol::ScriptPhase{.growth = 1};
  options_.enroll.phase.step = step;
  options_.enroll.phase.epoch = loop_.epoch;
  // Nobody can train the backlog when a script ends a training without notice, or may count.
  if (setup_.second_phase->is_new_training && (program_.breaks_after > 0 || program_.may_count))
    skip(paceline::lockstep::gaps(worker_.script().position.trained, step * program_.global_batch));
  options_.enroll.process_id = ~options_.enroll.process_id;
  listener_.note(cat("begins a phase at step ", step));
  worker_.begin_phase(options_.enroll);
}

// A sketch depends on the audited weights, so an audit fails if its workers have different
// ones. Returns the time of the audit passes.
Duration TestScript::begin_audit_passes() {
  const paceline::lockstep::Assignment& assignment = worker_.script().assignment;
  const protocol::Audit& audit = assignment.audit;
  if (audit.number != 0 && (audit.number != audited_.first || program_.can_add_dry_runs)) {
    const double squares = program_.garbage ? 0 : sum_of_squares(model_.weights());
    audited_ = {audit.number, static_cast<float>(1 + std::sqrt(squares))};
  }
  const bool differs = worker_.script().position.step >= program_.parts_differ_from.value_or(~0ULL);
  Duration total{};
  for (const auto& [index, range, swaps, dither] : audit.tasks) {
    const auto size = static_cast<float>(range.count);
    const double pass = to_seconds(clock_.next(now_, program_.work(range)));
    const Duration took =
        warm_up() + (audit.number == 0 ? from_seconds(pass) + compile(range.count)
                                       : from_seconds(pass * program_.effort.audit_pass));
    total += took;
    const auto nanoseconds = static_cast<std::uint64_t>(took.count());
    if (audit.number == 0) {
      answers_.emplace_back(protocol::Calibrated{index, nanoseconds});
      continue;
    }
    const float rounded = audited_.second * (1 + program_.rounding * (dither > 0 ? 2 : 1 / size));
    answers_.emplace_back(protocol::Sketch{.audit = audit.number,
                                           .task = index,
                                           .entries = {{size, {rounded / (differs ? size : 1)}}},
                                           .tolerance = 1e-4,
                                           .nanoseconds = nanoseconds,
                                           .roundoff = program_.rounding > 0 ? 1.0 / 256 : 0});
  }
  return total;
}

void TestScript::send_answers() {
  for (const protocol::Message& answer : std::exchange(answers_, {})) worker_.link().send(answer);
}

bool TestScript::end_audit() {
  listener_.note("has made its dry runs");
  send_answers();
  return go(&TestScript::ask);
}

bool TestScript::flush() {
  const Action action = worker_.loop().flush();
  if (action != Action::Return) return serve(action);
  listener_.note(cat("leaves epoch ", loop_.epoch, " at step ", worker_.script().position.step));
  return after_validation(&TestScript::end_epoch);
}

bool TestScript::finish() {
  const Action action = worker_.loop().finish(!has_failed_);
  if (!std::exchange(has_ended_, true)) listener_.ended(has_failed_);
  return serve(action);
}

void TestScript::restore() {
  Script::restore();
  listener_.note(cat("restores step ", worker_.script().position.step, " of epoch ", loop_.epoch));
  listener_.restored(std::exchange(had_, worker_.script().position), worker_.script().position);
}

// ---- in a step ----

bool TestScript::take_assignment() {
  const paceline::lockstep::Assignment& assignment = worker_.script().assignment;
  if (!assignment.is_extra && is_past_break(assignment.step)) return go(&TestScript::flush);
  // The run may not know the last step of a script that counts its steps.
  if (!assignment.is_extra && assignment.step >= program_.steps) return go(&TestScript::finish);
  if (listener_.must_wait(assignment)) return go(&TestScript::ask, std::chrono::milliseconds(50));
  std::string parts;
  for (const protocol::Range& part : assignment.parts) {
    parts += cat(" ", part.begin, "+", part.count);
    if (program_.multiple > 0 && part.count % program_.multiple != 0)
      check(cat("invariant 6: the script forbids a part of ", part.count, " positions"));
    if (part.count >= program_.min_part) continue;
    check(cat("invariant 6: a part has only ", part.count, " positions"));
  }
  listener_.note(cat(assignment.is_replay ? "replays " : "",
                     assignment.is_extra ? "extra step " : "step ", assignment.step, ":", parts));
  if (count_of(assignment.parts) > capacity_of(setup_, options_.id)) {
    check(cat("invariant 6: a step has ", count_of(assignment.parts), " positions"));
  }
  listener_.iterated(assignment);
  follow_invitation();
  began_ = now_;
  ++steps_;
  reduced_flags_.clear();
  reset_step();
  const auto workers = static_cast<std::uint32_t>(setup_.cluster.speeds.size());
  const std::optional<Hang>& hang = program_.hang;
  // The run only names a loader that is busy with its first batch.
  if (hang && hang->worker == options_.id.value && assignment.step >= hang->step &&
      (!hang->is_busy || longest_load_ > Duration{}) && listener_.may_hang()) {
    hung_since_ = now_;
    return go(&TestScript::rest);
  }
  if (!program_.skips(assignment.step, options_.id.value, workers)) {
    const bool is_slow =
        assignment.step % 7 == 6 && assignment.step / 7 % workers == options_.id.value;
    return go(&TestScript::load, is_slow ? program_.slow_load : Duration{});
  }
  skip(assignment.parts);
  begin_audit_passes();
  return go(&TestScript::end_step, std::chrono::milliseconds(1));
}

void TestScript::skip(const paceline::lockstep::Ranges& parts) {
  if (Judge* const judge = listener_.judge()) judge->skipped(parts);
}

bool TestScript::load() {
  longest_load_ = std::max({longest_load_, busy_until_ - busy_since_, Duration{1}});
  audit_time_ = begin_audit_passes();
  const Duration overhead = audit_time_ + (is_shared() ? program_.packing : Duration{});
  worker_.rounds().count_overhead(overhead);
  return go(&TestScript::begin_pass, overhead);
}

// In a script's own loop, an audit pass takes the place of the dummy.
Duration TestScript::time_of_pass() {
  if (size_of_pass() == 0 && audit_time_ > Duration{} && !program_.can_add_dry_runs) return {};
  paceline::lockstep::Ranges parts = parts_of_pass();
  if (parts.empty()) parts = {{0, std::max(size_of_pass(), program_.effort.dummy)}};
  double work = 0;
  for (const protocol::Range part : parts) work += program_.work(part);
  return warm_up() + clock_.next(now_, work);
}

bool TestScript::begin_pass() {
  if (program_.computes_in_bfloat16)
    worker_.link().add_finding({.kind = paceline::lockstep::kComputesInBFloat16});
  Script::begin_pass();
  if (size_of_pass() > 0) half_ += compile(size_of_pass()) / 2;
  return go(&TestScript::send_half, half_);
}

void TestScript::compute_gradient() {
  Script::compute_gradient();
  spoil(false);
}

Duration TestScript::compile(std::uint64_t size) {
  const bool is_new = sizes_.insert(size).second;
  return is_new && sizes_.size() <= program_.static_sizes ? program_.resize : Duration{};
}

bool TestScript::send_half() {
  const auto weight = static_cast<double>(count_of(parts_of_pass()));
  const paceline::lockstep::Assignment& assignment = worker_.script().assignment;
  auto* const step = worker_.rounds().gradient_step();
  sum_ = step && step->begin_collective() ? std::make_shared<std::vector<double>>() : nullptr;
  if (sum_) {
    start_collective(weight);
  } else {
    Script::send_half();
  }
  const auto& fails = program_.fails;
  has_failed_ = fails && fails->first == options_.id.value && assignment.step >= fails->second;
  return go(has_failed_ ? &TestScript::finish : &TestScript::end_pass, half_);
}

bool TestScript::end_pass() {
  if (!sum_ || !is_shared()) return Script::end_pass();
  const auto weight = static_cast<double>(count_of(parts_of_pass()));
  worker_.rounds().gradient_step()->set_flags(flags());
  worker_.rounds().gradient_step()->offer(
      weight, weight > 0 ? std::sqrt(sum_of_squares(worker_.script().model())) : 0);
  if (!sum_->empty()) worker_.rounds().gradient_step()->gathered();
  return go(&TestScript::await_mean);
}

void TestScript::follow_invitation() {
  const protocol::Invitation& group = worker_.script().group;
  if (std::exchange(group_, group.id) == group.id || group.id == 0) return;
  listener_.join(group, [this, news = protocol::GroupFormed{group.id}] {
    if (worker_.link().is_up()) worker_.link().out().send(kCoordinator, news);
  });
}

void TestScript::start_collective(double weight) {
  const protocol::Invitation group = worker_.script().group;
  listener_.all_reduce(group, weight, [=, this, own = sum_](const std::vector<double>& sum) {
    if (own != sum_ || !worker_.link().is_up()) return;
    *sum_ = sum;
    if (sum.empty()) {
      worker_.link().out().send(kCoordinator, protocol::GroupFailed{group.id, "fault"});
    } else if (state_ == &TestScript::await_outcome) {
      if (auto* step = worker_.rounds().gradient_step()) step->gathered();
    }
  });
}

// start_collective() must recognise this state, and pointers to virtual methods do not compare.
bool TestScript::await_mean() { return go(&TestScript::await_outcome); }

bool TestScript::await_outcome() {
  const paceline::lockstep::Outcome outcome = worker_.loop().await_mean();
  if (outcome == paceline::lockstep::Outcome::Wait) return false;
  const auto sum = std::exchange(sum_, nullptr);
  if (outcome == paceline::lockstep::Outcome::Resend) return go(&TestScript::end_pass);
  is_void_ = outcome == paceline::lockstep::Outcome::Failed;
  if (is_void_) return go(&TestScript::end_exchange);
  const protocol::Commit& commit = worker_.script().commit;
  if (sum && sum->empty()) check("invariant 13: an all-reduce is committed before its end");
  for (std::size_t i = 0; sum && commit.weight > 0 && i < sum->size(); ++i)
    worker_.script().model()[i] = static_cast<float>((*sum)[i] / commit.weight);
  if (commit.reduced_flags.result.seeds != flags().seeds)
    check("invariant 13: the reduced flags lack those of a worker");
  reduced_flags_.push_back(commit.reduced_flags);
  update(commit.weight);
  return go(&TestScript::end_exchange);
}

void TestScript::spoil(bool is_after_exchange) {
  const std::optional<Garbage>& garbage = program_.garbage;
  if (!garbage || garbage->worker != options_.id.value ||
      garbage->is_after_exchange != is_after_exchange)
    return;
  if (steps_ > garbage->from && steps_ - garbage->from <= garbage->steps)
    worker_.script().model()[1] = garbage->value;
}

void TestScript::update(double weight) {
  spoil(true);
  Script::update(weight);
}

bool TestScript::end_step() {
  send_answers();
  if (is_void_ && program_.may_count && listener_.is_main())
    worker_.rounds().step()->forbid_abort();
  Script::end_step();
  audit_time_ = {};
  const protocol::Position& position = worker_.script().position;
  const bool has_trained = std::exchange(had_, position).trained != position.trained;
  Judge* const judge = listener_.judge();
  if (judge && !is_void_ && !reduced_flags_.empty())
    check(judge->check_flags(reduced_flags_, position));
  listener_.stepped(options_.id, began_, position, has_trained);
  const bool breaks = !program_.breaks_in_step && is_past_break(position.step);
  return go(breaks ? &TestScript::flush : &TestScript::ask);
}

}  // namespace paceline::sim::lockstep
