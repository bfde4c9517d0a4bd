#pragma once

#include <cstdint>
#include <deque>
#include <optional>

#include "paceline/base/time.h"
#include "paceline/lockstep/planner/limits.h"

namespace paceline::lockstep {

// Seconds of a step in each way, as the run has timed them.
struct TimedSteps {
  double shared = 0;
  double alone = 0;
};

// Keeps a run from sharing its steps if one worker is faster (ADR 27, rule 4). The cost model can
// be wrong, for example if workers compete for cores, or if it has never seen a whole step.
//
// While shared steps are clearly faster than timed whole steps, nothing happens. Otherwise the
// main worker makes a few whole steps, and the workers then share a few. The faster way stays.
//
// The run tries the other way again after a pause. Each pause is twice as long as the one before,
// and many times as long as the try costs. So the tries hardly matter in a long run.
//
// The class has no clock, and knows nothing about workers. All numbers are in seconds.
class GainCheck {
 public:
  // The time of a whole step on the main worker.
  struct Alone {
    double estimated = 0;
    std::optional<double> timed = {};
    double exchange = 0;  // Its additional time while the others stay in the plan.
  };

  // Call it for each step of a plan with several workers. A step that is not typical, such as an
  // audit's, counts only as a cost of sharing.
  void record(Time now, double seconds, bool is_typical, Alone alone);
  // Returns true if one worker should make the next step whole. That step then counts as assigned.
  bool take_whole_step();
  void begin_together() { is_first_try_ = true; }  // The run shares from its first step on.
  void restart(Time now, double cost);  // Other workers train from now on, which has this cost.
  // The planner has chosen one worker, although more are there. Another try needs a state transfer,
  // which has this cost.
  void stop_sharing(Time now, double transfer);
  void forget_losses();  // A worker has joined, or a link is faster, so a new try may pay.

  bool allows_sharing(Time now) const { return now >= shares_from_; }
  std::optional<TimedSteps> timed() const { return timed_; }  // Null unless sharing was slower.

 private:
  double shared_seconds() const;
  double next_pause(double cost) const;

  std::deque<double> shared_;                  // The newest typical steps.
  std::uint64_t whole_steps_ = 0;              // Steps that are still to be assigned.
  std::uint64_t awaited_steps_ = kTrialSteps;  // Shared steps that the next decision needs.
  bool is_comparing_ = false;                  // The newest whole steps await their shared ones.
  bool is_first_try_ = false;
  double lost_ = 0;   // Excess over one worker, since the run has begun to share.
  double pause_ = 0;  // Length of the last pause.
  Time since_{};      // The last comparison, or the last change of workers.
  Time shares_from_{};
  std::optional<TimedSteps> timed_;
};

}  // namespace paceline::lockstep
