#include "paceline/parameter_server/worker/step_runner.h"

#include "paceline/parameter_server/sample_stream.h"

namespace paceline::parameter_server {

void StepRunner::take(const protocol::Lease& lease) {
  // A lease may overtake the cancellation of the step before it.
  if (lease.step == next_step_ || lease.step == next_step_ + 1) {
    leased_[lease.step] = {lease.batch, lease.partitions, lease.coding};
  }
  if (lease.samples.first < confirmed_) return;  // A newer lease has overtaken it.
  confirmed_ = lease.samples.first;
  has_more_ = lease.more;
  append(stream_, lease.samples);
  if (confirmed_ <= used_) return;
  // The run has taken back samples that this worker had not used.
  used_ = confirmed_;
  is_in_flight_ = false;
}

std::optional<core::Compute> StepRunner::begin() {
  const auto leased = leased_.find(next_step_);
  if (leased == leased_.end()) return std::nullopt;
  const Terms terms = leased->second;
  const protocol::Range range = batch_at(stream_, used_, terms.batch * terms.partitions);
  if (range.count == 0) return std::nullopt;

  leased_.erase(leased);
  drop_before(stream_, used_);
  used_ += range.count;
  last_count_ = range.count;
  coding_ = terms.coding;
  is_in_flight_ = true;
  return core::Compute{
      .step = next_step_++, .begin = range.begin, .count = range.count, .batch = terms.batch};
}

StepRunner::Cancelled StepRunner::cancel(Step step) {
  if (step != next_step_ && step + 1 != next_step_) return Cancelled::Nothing;
  is_in_flight_ = false;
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
