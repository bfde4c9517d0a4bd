#include "paceline/lockstep/coordinator/state/progress.h"

#include "paceline/base/check.h"
#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

Progress::Progress(Metrics& metrics, const core::RunHistory& history)
    : metrics_(metrics), round_(core::first_incarnation(history.term)), reached_(history.reached) {
  if (history.before) inherited_at_ = history.before->now;
}

// Statistics from a lost coordinator are some seconds old, and may lack the start of the training.
// If batches were trained since, the clock starts at the time of these statistics. Otherwise those
// batches would seem to have taken no time.
void Progress::begin(Time now) {
  PACELINE_CHECK(!has_begun_, "training begins once");
  has_begun_ = true;
  if (started_ == Time{}) {
    started_ = new_batches() > 0 ? inherited_at_.value_or(now) : now;
    advanced_ = now;
    if (!inherited_at_) first_batch_ += new_batches();
  }
  metrics_.begin_training(started_, advanced_, first_batch_);
}

// The same batches still have the same limits for parts, but the new loss needs a new audit.
void Progress::begin_phase(std::uint64_t step, std::uint64_t global_batch) {
  step_ = step;
  metrics_.set_position(step_, batches_);
  const protocol::PartRule limits{.multiple = rule_.multiple, .min_part = rule_.min_part};
  set_rule(global_batch == global_batch_ ? limits : protocol::PartRule{});
  loop_ = {};
  failure_.reset();
}

std::uint64_t Progress::dropped_by(const protocol::Position& position) const {
  return failure_ ? 0 : reached_ - std::min(reached_, count_of(position.trained) / global_batch_);
}

void Progress::move_to(const protocol::Position& position, Time now) {
  const std::uint64_t batches = count_of(position.trained) / global_batch_;
  if (batches > batches_) advanced_ = now;
  metrics_.count_lost(dropped_by(position));
  step_ = position.step;
  reached_ = batches_ = batches;
  metrics_.set_position(step_, batches_);
}

void Progress::count_backlog(const protocol::Position& position) {
  backlog_ = count_of(gaps(position.trained, position.step * global_batch_));
  metrics_.set_backlog(backlog_);
}

}  // namespace paceline::lockstep
