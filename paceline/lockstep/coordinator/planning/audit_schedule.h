#pragma once

#include <algorithm>
#include <cstdint>
#include <set>
#include <vector>

#include "paceline/base/time.h"
#include "paceline/lockstep/planner/limits.h"
#include "paceline/protocol/messages.h"

namespace paceline::lockstep {

// Decides when audits are due. The first audit must end before the workers share a step. It cannot
// find all faults: a loss term may be zero at the start, or a callback may switch it on later. So
// another audit runs near the end, and brings each lasting fault into the verdict. Regular audits
// find such a fault sooner. One runs after ten steps, and further ones take 1% of the time.
class AuditSchedule {
 public:
  bool is_required() const { return is_required_; }  // The usual steps wait for an audit's end.
  bool has_shared() const { return has_shared_; }
  bool has_unaudited() const { return has_unaudited_; }  // A step was shared since the last audit.
  // Whether the last audit is good enough for a run that shares no step from this one on.
  bool covers(std::uint64_t step) const { return step <= step_ + kLastSteps && !has_warning_; }
  bool is_regular_due(std::uint64_t step, Time now) const {
    return step >= step_ + kTrialSteps && now >= next_;
  }
  // Whether the audit near the end is due. It begins a few steps before `end`, so that it has time
  // to repeat passes. If the script does not name its last step, any epoch may be the last one.
  // Short epochs cannot all have an audit, but wherever the run ends, one lies in its last fifth.
  // A costly audit would take the whole gain of a short run that way. It lies in the last half or
  // the last `kCostlyGap` steps instead, whichever is less.
  bool is_near_end(const protocol::Enroll& script, std::uint64_t step, std::uint64_t end, Time now,
                   bool may_need_controls, bool is_costly) const {
    const std::uint64_t in_own_loop = may_need_controls ? kControlledSteps : kLastSteps;
    const std::uint64_t lead = script.auditing.can_add_dry_runs ? kFewSteps : in_own_loop;
    if (step + lead < end || step_ + lead >= end) return false;
    const std::uint64_t gap = std::max(end / 5, is_costly ? std::min(end / 2, kCostlyGap) : 0);
    const bool wants_epoch = script.epoch_steps >= kLongEpoch || end >= step_ + gap;
    return script.last_step > 0 || (end >= step_ + kTrialSteps && (wants_epoch || now >= next_));
  }
  // Returns about how many steps lie between two such audits if they are costly, and the last step
  // is unknown.
  static std::uint64_t gap_near_ends(const protocol::Enroll& script, std::uint64_t step) {
    if (script.epoch_steps >= kLongEpoch) return script.epoch_steps;
    return std::max({script.epoch_steps, kTrialSteps, step / 4, std::min(step, kCostlyGap)});
  }

  void require(bool is_required) { is_required_ = is_required; }
  // Makes the next regular audit due early, for example because a new worker has begun to train.
  void make_due() { next_ = {}; }
  void note_reader(WorkerId worker) { audited_.insert(worker); }
  void note_shared(const std::vector<WorkerId>& workers) {
    has_shared_ = has_unaudited_ = true;
    for (const WorkerId worker : workers) {
      if (audited_.insert(worker).second) make_due();
    }
  }
  // An audit has ended before this step.
  void end(std::uint64_t step, Time now, Duration took, bool has_warning) {
    has_unaudited_ = false;
    has_warning_ = has_warning;
    if (step_ > 0) next_ = now + from_seconds(2 * kBackoffFactor * to_seconds(took));
    step_ = step;
  }

 private:
  static constexpr std::uint64_t kLastSteps = 7;  // Steps that may follow the audit near an end.
  static constexpr std::uint64_t kControlledSteps = 10;  // Eight passes, and two steps to spare.
  static constexpr std::uint64_t kCostlyGap = 100;       // steps
  static constexpr std::uint64_t kLongEpoch = 50;

  std::uint64_t step_ = 0;
  Time next_{};
  std::set<WorkerId> audited_;
  bool is_required_ = true;
  bool has_shared_ = false;
  bool has_unaudited_ = false;
  bool has_warning_ = false;
};

}  // namespace paceline::lockstep
