#include "paceline/sim/lockstep/script.h"

#include <cmath>
#include <cstring>
#include <utility>

#include "paceline/base/copy.h"
#include "paceline/base/finite.h"
#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/lockstep/coordinator/membership/roster.h"

namespace paceline::sim::lockstep {
namespace {

using paceline::lockstep::Action;
using paceline::lockstep::BaseRole;
using paceline::lockstep::count_of;

// The simulated models have no buffers, and are one segment.
void carry_out(const paceline::lockstep::MergeTask& task, const paceline::lockstep::Layout& layout,
               std::span<float> weights, std::span<float> base) {
  namespace sparse = compression::sparse;
  const std::uint32_t depth = layout.shape().depth;
  const bool has_weights = task.kind == paceline::lockstep::MergeTask::Kind::Merge;
  const sparse::Run run{weights.data(), static_cast<std::uint32_t>(weights.size()), 0};
  for (const auto& [delta, to_base, to_weights] : task.terms) {
    std::vector<std::byte> blocks(sparse::Shape{depth, delta->groups}.bytes(base.size()));
    std::vector<float> values(blocks.empty() ? base.size() : 0);
    paceline::lockstep::DeltaReader(*delta, layout)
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

Script::Script(Options options, StepClock& clock, Learner& learner, BufferPool& pool)
    : options_(std::move(options)),
      clock_(clock),
      learner_(learner),
      pool_(pool),
      worker_({to_string(kCoordinator), options_.enroll, 1, options_.keeps_origin}, pool),
      model_(learner.first_model(options_.enroll.process_id)) {}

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

void Script::check(std::string wrong) {
  if (!wrong.empty()) options_.fail(cat(wrong, " (worker ", options_.id, ")"));
}

// ---- between two steps ----

bool Script::ask() {
  if (loop_.epoch > 0) return go(&Script::finish);
  const Action action = worker_.loop().next(loop_.epoch, options_.enroll.last_step, 0);
  if (action == Action::Train) {
    reset_step();
    return go(&Script::begin_pass);
  }
  if (action != Action::Return && action != Action::Behind) return serve(action);
  const bool is_over =
      action == Action::Behind && worker_.loop().run_epoch() == paceline::lockstep::kAfterTraining;
  return go(is_over ? &Script::finish : &Script::end_epoch);
}

bool Script::end_epoch() {
  ++loop_.epoch;
  loop_.first = worker_.script().position.step;
  return go(&Script::ask);
}

bool Script::finish() { return serve(worker_.loop().finish(true)); }

// Messages may arrive while the script copies.
bool Script::serve(Action action) {
  if (action == Action::Wait) return false;
  if (action == Action::Over) return go(&Script::rest);
  copying_ = action;
  after_copy_ = state_;
  return go(&Script::copy, options_.copy);
}

bool Script::copy() {
  if (copying_ == Action::Merge) return merge();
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
    restore();
  }
  worker_.loop().done({.model = model,
                       .state = state,
                       .essential_bytes = sizeof loop_,
                       .base = model_.values == base_});
  if (worker_.link().ending()) return go(&Script::rest);
  if (copying_ == Action::Restore) check(learner_.check(model_.values, worker_.script().position));
  return go(after_copy_);
}

void Script::restore() {
  const BaseRole role = worker_.script().base_role;
  const auto optimizer = std::as_writable_bytes(std::span(model_.optimizer));
  const paceline::lockstep::Replica& replica = worker_.loop().restoring();
  copy_to(role == BaseRole::Source ? base_ : floats(replica.model), model_.values.begin());
  if (role == BaseRole::Target) base_ = model_.values;
  std::memcpy(&loop_, replica.state->bytes().data(), sizeof loop_);
  model_.momentum = loop_.momentum;
  copy_to(replica.state->bytes().subspan(sizeof loop_), optimizer.begin());
}

bool Script::merge() {
  using Kind = paceline::lockstep::MergeTask::Kind;
  const paceline::lockstep::Merger& merger = worker_.script().merger;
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

void Script::reset_step() {
  is_void_ = false;
  exchanges_ = 0;
}

std::uint64_t Script::size_of_pass() const {
  return worker_.script().assignment.is_replay ? options_.enroll.min_part
                                               : count_of(parts_of_pass());
}

bool Script::begin_pass() {
  compute_gradient();
  half_ = time_of_pass() / (2 * options_.exchanges);
  return go(&Script::send_half, half_);
}

Duration Script::time_of_pass() {
  const double share =
      static_cast<double>(size_of_pass()) / static_cast<double>(options_.enroll.global_batch);
  return clock_.next(now_, share * options_.batch_cost);
}

void Script::compute_gradient() {
  learner_.gradient(model_, parts_of_pass(), exchanges_ + 1 == options_.exchanges, is_shared(),
                    worker_.script().model());
}

bool Script::send_half() {
  const auto weight = static_cast<double>(count_of(parts_of_pass()));
  if (worker_.script().assignment.mode == protocol::Mode::Synchronous)
    worker_.rounds().gradient_step()->ready(worker_.script().vector.size() / 2, weight);
  return go(&Script::end_pass, half_);
}

bool Script::end_pass() {
  const auto weight = static_cast<double>(count_of(parts_of_pass()));
  if (!is_shared()) {
    if (weight > 0) update(weight);
    return go(&Script::end_exchange);
  }
  worker_.rounds().gradient_step()->set_flags(flags());
  worker_.rounds().gradient_step()->ready(0, weight);
  return go(&Script::await_mean);
}

bool Script::await_mean() {
  const paceline::lockstep::Outcome outcome = worker_.loop().await_mean();
  if (outcome == paceline::lockstep::Outcome::Wait) return false;
  if (outcome == paceline::lockstep::Outcome::Resend) return go(&Script::end_pass);
  is_void_ = outcome == paceline::lockstep::Outcome::Failed;
  if (!is_void_) update(worker_.script().commit.weight);
  return go(&Script::end_exchange);
}

// The seeds name the exchange. The skips make the reduced flags depend on which workers count.
protocol::StepFlags Script::flags() const {
  const std::uint64_t exchange =
      worker_.script().assignment.step * options_.exchanges + exchanges_ + 1;
  return {.skips = {.update = (exchange + options_.id.value) % 5 == 0},
          .certainty = protocol::Certainty::Counted,
          .seeds = static_cast<double>(exchange)};
}

void Script::update(double weight) {
  const bool checks_norm = worker_.script().assignment.checks_norm;
  is_void_ = checks_norm && !worker_.rounds().step()->may_apply(
                                std::sqrt(sum_of_squares(worker_.script().model())));
  if (is_void_) return;
  worker_.rounds().step()->forbid_abort();
  learner_.update(model_, worker_.script().model(), weight, worker_.script().assignment.step);
}

bool Script::end_exchange() {
  return go(++exchanges_ < options_.exchanges ? &Script::begin_pass : &Script::end_step);
}

bool Script::end_step() {
  if (is_void_) {
    worker_.loop().abort_step();
  } else {
    worker_.loop().end_step({model_.weights().begin(), model_.weights().end()});
  }
  // After a skipped step only the coordinator knows whether the others have skipped it too.
  if (exchanges_ > 0) check(learner_.check(model_.values, worker_.script().position));
  return go(&Script::ask);
}

}  // namespace paceline::sim::lockstep
