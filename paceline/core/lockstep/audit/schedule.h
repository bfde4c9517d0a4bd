#pragma once

#include <cstdint>

#include "paceline/base/time.h"

namespace paceline::core::lockstep {

// Says when the audits after the first one are due. Some faults are zero at the start, and some
// begin with a callback. An audit near the end brings each lasting fault into the verdict.
// Regular audits find it sooner: one after ten steps, and then some in 1 % of the time.
class AuditSchedule {
 public:
  bool is_regular_due(std::uint64_t step, Time now) const {
    return step >= step_ + kLeastGap && now >= next_;
  }
  // Any epoch may be the last one, but short epochs cannot all have an audit. So wherever the run
  // ends, an audit lies in its last fifth.
  bool wants_epoch_end(std::uint64_t end, std::uint64_t epoch_steps, Time now) const {
    return end >= step_ + kLeastGap &&
           (epoch_steps >= kLongEpoch || 5 * step_ <= 4 * end || now >= next_);
  }
  std::uint64_t last_step() const { return step_; }

  void hurry() { next_ = {}; }  // A new worker has begun to train.
  // An audit has ended before this step.
  void end(std::uint64_t step, Time now, Duration took) {
    if (step_ > 0) next_ = now + kPauseOverAudit * took;
    step_ = step;
  }

 private:
  static constexpr int kPauseOverAudit = 100;
  static constexpr std::uint64_t kLeastGap = 10;  // steps
  static constexpr std::uint64_t kLongEpoch = 50;

  std::uint64_t step_ = 0;
  Time next_{};
};

}  // namespace paceline::core::lockstep
