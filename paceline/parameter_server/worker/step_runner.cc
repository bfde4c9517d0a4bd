#include "paceline/parameter_server/worker/step_runner.h"

#include <utility>

#include "paceline/parameter_server/sample_stream.h"

namespace paceline::parameter_server {

bool StepRunner::take(const protocol::Lease& lease) {
  // A lease may overtake the cancellation of the step before it.
  if (lease.step == next_step_ || lease.step == next_step_ + 1) leased_[lease.step] = lease;
  if (lease.samples.first < confirmed_) return true;  // A newer lease has overtaken it.
  confirmed_ = lease.samples.first;
  has_more_ = lease.more;
  append(stream_, lease.samples);
  if (confirmed_ > used_) {  // The run has taken back samples that this worker had not used.
    used_ = confirmed_;
    is_in_flight_ = false;
  }
  if (!begun_early_ || confirmed_ <= *begun_early_) return true;
  begun_early_.reset();
  return false;
}

std::optional<core::Compute> StepRunner::begin() {
  const auto leased = leased_.find(next_step_);
  if (leased == leased_.end()) return std::nullopt;
  const protocol::Lease& terms = leased->second;
  const protocol::Range range = batch_at(stream_, used_, terms.batch * terms.partitions);
  if (range.count == 0) return std::nullopt;

  last_ = std::move(leased_.extract(leased).mapped());
  drop_before(stream_, used_);
  used_ += range.count;
  last_count_ = range.count;
  is_in_flight_ = true;
  return core::Compute{
      .step = next_step_++, .begin = range.begin, .count = range.count, .batch = last_.batch};
}

// The next lease comes first only if the run has cancelled the last step.
bool StepRunner::can_begin_early() const {
  return !has_next_lease() && batch_at(stream_, used_, last_.batch).count > 0;
}

protocol::Range StepRunner::begin_pass() {
  const protocol::Range range = batch_at(stream_, used_, last_.batch);
  if (!begun_early_) begun_early_ = used_;
  used_ += range.count;
  return range;
}

// A new coordinator knows only the weights of the last release, so it cannot adopt such a step.
bool StepRunner::release() {
  auto leased = leased_.extract(next_step_);
  if (!leased) return false;
  last_ = std::move(leased.mapped());
  drop_before(stream_, std::exchange(begun_early_, std::nullopt).value_or(0));
  is_in_flight_ = false;
  ++next_step_;
  return true;
}

StepRunner::Cancelled StepRunner::cancel(Step step) {
  if (step != next_step_ && step + 1 != next_step_) return Cancelled::Nothing;
  is_in_flight_ = false;
  begun_early_.reset();
  if (step != next_step_) return Cancelled::LastStep;
  leased_.erase(next_step_++);
  return Cancelled::NextStep;
}

protocol::Lease StepRunner::samples() const {
  if (end_of(stream_) == 0) return {};  // No lease has come yet.
  protocol::Lease lease{.incarnation = incarnation_, .samples = stream_, .more = has_more_};
  drop_before(lease.samples, confirmed_);
  return lease;
}

bool StepRunner::keep_begun() {
  leased_.clear();
  return is_in_flight_;
}

protocol::InFlight StepRunner::in_flight() const {
  if (!is_in_flight_) return {};
  return {incarnation_, next_step_ - 1, stream_};
}

}  // namespace paceline::parameter_server
