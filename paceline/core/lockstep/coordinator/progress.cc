#include "paceline/core/lockstep/coordinator/progress.h"

#include "paceline/base/check.h"
#include "paceline/core/lockstep/replica.h"

namespace paceline::core::lockstep {

Progress::Progress(RunStats& stats, const RunHistory& history) : stats_(stats) {
  if (history.before) inherited_at_ = history.before->now;
}

// Inherited statistics are some seconds old, and may be older than the first step. No batch counts
// without its time.
void Progress::begin(Time now) {
  PACELINE_CHECK(!has_begun_, "training begins once");
  stats_.training = has_begun_ = true;
  stats_.phase = Phase::Training;
  if (started_ != Time{}) return;
  stats_.started = started_ = new_batches() > 0 ? inherited_at_.value_or(now) : now;
  stats_.last_applied = advanced_ = now;
  if (!inherited_at_) stats_.samples.before = first_batch_ += new_batches();
}

// The same batches still have the same limits for parts, but the new loss needs a new audit.
void Progress::begin_phase(std::uint64_t step, std::uint64_t units) {
  stats_.version = step_ = step;
  set_rule(units == units_ ? protocol::PartRule{rule_.least, rule_.multiple}
                           : protocol::PartRule{});
  loop_ = {};
  failure_.reset();
}

void Progress::move_to(const protocol::Position& position, Time now) {
  const std::uint64_t batches = count_of(position.trained) / units_;
  if (batches > batches_) stats_.last_applied = stats_.supplied_until = advanced_ = now;
  if (has_begun_ && !failure_)
    stats_.samples.again.worker += batches_ - std::min(batches_, batches);
  stats_.samples.applied = batches_ = batches;
  stats_.version = step_ = position.step;
}

void Progress::count_backlog(const protocol::Position& position) {
  stats_.split->backlog = backlog_ = count_of(gaps(position.trained, position.step * units_));
}

}  // namespace paceline::core::lockstep
