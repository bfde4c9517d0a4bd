#include "paceline/lockstep/worker/gradient_stepper.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/check.h"

namespace paceline::lockstep {

Action GradientStepper::begin_step() {
  PACELINE_CHECK(!open_.has_begun(), "no exchange outlives its step");
  Stepper::begin_step();
  // Synchronous steps need no base for merges. But keep it during an audit. If the run aborts its
  // first step, the base still spares a copy of the first weights.
  script_.merger.reset(assign().audit.number != 0 ? script_.merger.id() : 0);
  if (exchange_->has_peers()) out_.send(kCoordinator, protocol::Begun{assign().round});
  // The step's time counts from when it could have begun. So a wait for a CPU core counts as work,
  // and an overloaded machine gets a smaller share.
  step_->began = std::max(script_.step_ended, assigned_);
  open_ = {};
  gradient_ = new_gradient();
  script_.assignment.is_compared = exchange_->has_peers();
  means_ = 0;
  pass_began_ = out_.now();
  return Action::Train;
}

Gradient GradientStepper::new_gradient() const {
  return Gradient(script_.vector, script_.processor);
}

// The script compares its buffers with their mean in the vector.
void GradientStepper::load(std::span<const TensorView> tensors, float factor) {
  gradient_.load(tensors, factor, script_.layout.lossless());
}

void GradientStepper::ready(std::size_t offset, double weight) {
  if (script_.assignment.is_replay) return;
  open_.is_collective = false;
  mean_ = Gradient();
  if (!has_outcome()) {
    if (!open_.encoder) open_.encoder = exchange_->send_gradient(means_);
    sent_ = open_.encoder;
    send(offset, weight);
  }
  if (offset == 0) open_.waits_since = pass_began_ = out_.now();
}

void GradientStepper::send(std::size_t offset, double weight) {
  protocol::Bucket& head = open_.encoder->head;
  open_.squares += open_.encoder->pack(gradient_, offset, weight);
  if (offset == 0) {
    const double norm = script_.norm_limit.ignore_expected_overflow(
        std::sqrt(std::exchange(open_.squares, 0)), assign().overflow.is_allowed);
    head.norm = larger_norm(head.norm, norm);
  }
  head.forbids_abort = step_->forbids_abort;
  head.flags = open_.flags;
  open_.encoder->ready(out_);
}

bool GradientStepper::begin_collective() {
  const std::uint64_t group = assign().route.group;
  if (group == 0 || group != script_.group.id || open_.encoder || has_outcome()) return false;
  open_.is_collective = std::exchange(script_.busy_group, group) != group;
  if (!open_.is_collective) out_.send(kCoordinator, protocol::GroupBusy{group});
  return open_.is_collective;
}

void GradientStepper::offer(double weight, double norm) {
  open_.waits_since = pass_began_ = out_.now();
  if (has_outcome()) return;
  out_.send(kCoordinator, protocol::Offer{.exchange = {assign().round, means_},
                                          .weight = weight,
                                          .steps = 1,
                                          .norm = script_.norm_limit.ignore_expected_overflow(
                                              norm, assign().overflow.is_allowed),
                                          .forbids_abort = step_->forbids_abort,
                                          .flags = open_.flags});
}

// Only the first attempt of a round has a group.
void GradientStepper::gathered() {
  if (!has_outcome()) out_.send(kCoordinator, protocol::Gathered{{assign().round, means_}});
}

bool GradientStepper::has_outcome() const {
  if (assign().replay && means_ >= assign().replay->exchanges) return true;
  return step_->is_failed || is_abandoned_ || exchange_->committed(means_) != nullptr;
}

std::size_t GradientStepper::arrived() {
  const std::size_t size = script_.vector.size();
  // The wait ends with the commit. If the script has read means beyond it, that was no training.
  const RoundExchange::Committed* const committed = exchange_->committed(means_);
  if (std::exchange(open_.is_reading, false) && committed != nullptr)
    count_overhead(out_.now() - committed->arrived);
  const std::uint32_t attempt = assign().route.attempt;
  if (std::exchange(open_.attempt, attempt) != attempt && std::exchange(open_.arrived, 0) > 0)
    return size;
  if (!open_.encoder || has_outcome()) return size - open_.arrived;
  exchange_->unpack_means(means_, gradient_);
  const std::size_t offset = open_.encoder->arrived();
  open_.is_reading = std::exchange(open_.arrived, size - offset) < size - offset;
  return offset;
}

void GradientStepper::withdraw_mean() {
  if (sent_) sent_->withdraw_mean(open_.has_begun() ? gradient_ : mean_);
}

Outcome GradientStepper::await_mean() {
  if (step_->is_failed) return Outcome::Failed;
  if (!open_.waits_since) open_.waits_since = out_.now();
  exchange_->unpack_means(means_, gradient_);
  if (!has_outcome()) {
    if (assign().route.group != 0 || !std::exchange(open_.is_collective, false))
      return Outcome::Wait;
    open_.encoder = exchange_->send_gradient(means_);
    step_->waited += out_.now() - *open_.waits_since;
    return Outcome::Resend;
  }
  if (open_.is_collective && exchange_->committed(means_) != nullptr) script_.busy_group = 0;
  mean_ = std::exchange(gradient_, new_gradient());
  const Time since = *std::exchange(open_, {}).waits_since;
  std::optional<RoundExchange::Committed> committed = exchange_->end(means_);
  step_->is_failed = !committed;
  if (!committed) return Outcome::Failed;
  pass_began_ = std::max(since, committed->arrived);
  step_->waited += pass_began_ - since;
  script_.commit = std::move(committed->commit);
  if (script_.commit.weight == 0) std::ranges::fill(script_.vector, 0.0F);
  ++means_;
  return Outcome::Mean;
}

// The coordinator's guard has checked the gradients of a shared step already. So the worker only
// records the norm that its optimizer gets, which DriftCheck compares between the workers.
bool GradientStepper::may_apply(double norm) {
  if (step_->is_failed || is_abandoned_) return !step_->is_failed;
  if (!exchange_->has_peers()) return Stepper::may_apply(norm);
  note_applied(norm);
  return true;
}

bool GradientStepper::record_step(const Ranges& batch) {
  const Ranges missing = means_ > 0 ? script_.commit.missing : Ranges{};
  script_.add_trained(assign().covers, missing);
  script_.position.weights = script_.position.optimizer =
      common_id(assign().replay ? assign().replay->round : assign().round, means_);
  return missing.empty() && assign().covers == batch;
}

void GradientStepper::end_work() {
  script_.after_exchange = means_ > 0 ? out_.now() - pass_began_ : Duration{};
}

bool GradientStepper::end_step(std::vector<float> sample) {
  // The step does not count if the script has skipped a mean that the others have.
  step_->is_failed |= open_.has_begun() ||
                      (assign().replay && means_ < assign().replay->exchanges) ||
                      exchange_->committed(means_) != nullptr;
  mean_ = Gradient();
  sent_.reset();
  return Stepper::end_step(std::move(sample));
}

bool GradientStepper::withdraw_step() {
  if (!open_.has_begun() && means_ == 0) return Stepper::withdraw_step();
  abort_step();
  return false;
}

}  // namespace paceline::lockstep
