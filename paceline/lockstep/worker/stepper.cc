#include "paceline/lockstep/worker/stepper.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/base/median.h"

namespace paceline::lockstep {

bool Stepper::abandon() {
  is_abandoned_ = true;
  return true;
}

Action Stepper::begin_step() {
  PACELINE_CHECK(!step_ && !is_over() && !is_abandoned_, "the round has room for a step");
  const protocol::Assign& round = assign();
  Assignment& assignment = script_.assignment;
  assignment = {.step = script_.position.step,
                .mode = round.mode,
                .is_extra = round.is_extra,
                .checks_norm = round.limit.has_value(),
                .has_scaler = round.overflow.has_scaler,
                .is_replay = round.replay.has_value(),
                .rule = round.rule,
                .group = round.route.group,
                .audit = round.audit};
  auto part = std::ranges::lower_bound(round.parts, assignment.step, {}, &protocol::Part::step);
  for (; part != round.parts.end() && part->step == assignment.step; ++part)
    assignment.parts.push_back(part->range);
  step_ = Step{out_.now(), count_of(assignment.parts)};
  return Action::Train;
}

// Only the limit protects a worker that may make the step before or without the others.
bool Stepper::may_apply(double norm) {
  if (step_->is_failed) return false;
  const double limit = script_.norm_limit.limit(assign().limit.value_or(0));
  // The round no longer counts, but a barrier may still choose this replica as the best one. So the
  // limit must protect it too.
  if (is_abandoned_) {
    step_->is_failed = !(norm <= limit);
    return !step_->is_failed;
  }
  norm = script_.norm_limit.ignore_expected_overflow(norm, assign().overflow.is_allowed);
  const Assignment& assignment = script_.assignment;
  const double share =
      static_cast<double>(count_of(assignment.parts)) / static_cast<double>(script_.global_batch);
  step_->is_failed =
      limit > 0 && !(norm * (assignment.is_replay ? 1 : std::min(share, 1.0)) <= limit);
  if (step_->is_failed) script_.norm_limit.refusal = {assign().round, norm};
  if (!step_->is_failed) note_applied(norm);
  return !step_->is_failed;
}

void Stepper::note_applied(double norm) {
  largest_norm_ = larger_norm(largest_norm_, norm);
  script_.norm_limit.note_applied(norm);
}

Duration Stepper::share_of(Duration of_a_batch, std::uint64_t positions) const {
  return from_seconds(to_seconds(of_a_batch) * static_cast<double>(positions) /
                      static_cast<double>(script_.global_batch));
}

// The floor covers the time that end_step() measures. A step that seemed shorter would make an
// equal machine look faster. The script still has work after the exchange, so the gradient leaves
// earlier by the time that this work took in the last step.
Time Stepper::floor(Duration of_a_batch, bool is_in_exchange) const {
  const Time end =
      step_->began + step_->waited + step_->overhead + share_of(of_a_batch, step_->positions);
  return is_in_exchange ? end - script_.after_exchange : end;
}

void Stepper::count_overhead(Duration overhead) {
  if (step_) step_->overhead += overhead;
}

bool Stepper::record_step(const Ranges& batch) {
  script_.add_trained(script_.assignment.parts, {});
  return script_.assignment.parts == batch;
}

bool Stepper::end_step(std::vector<float> sample) {
  PACELINE_CHECK(step_.has_value(), "a step is open");
  const Step step = *std::exchange(step_, std::nullopt);
  const Assignment& assignment = script_.assignment;
  script_.step_ended = out_.now();
  if (!assignment.is_extra) script_.position.step = assignment.step + 1;
  script_.make_private();
  const bool is_exact =
      !step.is_failed &&
      record_step({{assignment.step * script_.global_batch, script_.global_batch}});
  script_.position.is_exact &= is_exact;
  if (step.is_failed || is_abandoned_) return false;
  ++passed_;
  overhead_ += step.overhead;
  exchange_time_ = step.waited;
  const Duration took = out_.now() - step.began - step.waited - step.overhead;
  round_time_ += took;
  // A short step would make the worker seem faster than it is.
  if (!script_.has_short_steps || assignment.step + 1 != script_.epoch_end)
    times_.emplace_back(took, step.positions);
  sample_ = std::move(sample);
  return true;
}

bool Stepper::withdraw_step() {
  step_.reset();
  return true;
}

// After forbid_abort() the replica may have changed, so the step counts, with a backlog.
void Stepper::abort_step() {
  step_->is_failed = true;
  if (step_->forbids_abort) end_step({});
  script_.step_ended = out_.now();
  step_.reset();
}

protocol::Report Stepper::report() {
  const auto nanoseconds = [](Duration duration) {
    return static_cast<std::uint64_t>(std::max(duration, Duration{}).count());
  };
  protocol::Report report{.finished = assign().round, .sample = sample_, .norm = largest_norm_};
  report.exchange_nanoseconds = nanoseconds(exchange_time_);
  report.overhead_nanoseconds = nanoseconds(overhead_);
  report.round_nanoseconds = nanoseconds(round_time_);
  if (times_.empty()) return report;
  const auto [took, positions] = lower_median(times_);
  report.positions = positions;
  report.step_nanoseconds = nanoseconds(took);
  return report;
}

Action AloneStepper::begin_step() {
  if (!script_.merger.return_unsent()) return Stepper::begin_step();
  script_.position.weights = script_.ids.next();
  return Action::Merge;
}

}  // namespace paceline::lockstep
