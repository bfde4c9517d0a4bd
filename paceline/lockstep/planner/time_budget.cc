#include "paceline/lockstep/planner/time_budget.h"

#include <algorithm>
#include <cmath>

namespace paceline::core::lockstep {
namespace {

// The allowance is smaller than the promise. The rest covers errors of the estimates.
constexpr double kAllowedShare = 0.0125;
constexpr double kAllowedSteps = 1.5;
constexpr double kAllowedSeconds = 0.7;
// Limit of the savings, so that old gains do not hide new losses for long.
constexpr double kMostSavedSteps = 50;
constexpr double kMostSavedSeconds = 10;
constexpr double kDoubtfulGain = 0.15;   // Share of a step. Only a gain beyond it secures a loan.
constexpr double kLoanShare = 0.3;       // of that gain
constexpr double kDoubtfulWeight = 0.1;  // Share of a doubtful gain that counts as payback.
constexpr double kStepsToStop = 4;       // Steps that a losing plan makes until the run ends it.
constexpr double kShortfallSteps = 100;  // Length of the memory.
constexpr double kStepsOfProof = 3.5;
constexpr double kRecoverySteps = 30;

}  // namespace

void TimeBudget::look_ahead(double step_alone, double steps_left) {
  step_ = step_alone;
  usual_step_ = usual_step_ > 0 ? std::min(usual_step_, step_) : step_;
  steps_left_ = steps_left;
}

void TimeBudget::record(const Interval& interval) {
  const double gain = interval.alone - interval.elapsed;
  alone_ += interval.alone;
  usual_step_ = std::lerp(step_, usual_step_, std::exp(-interval.steps / kRecoverySteps));
  const double most = kMostSavedSeconds + kMostSavedSteps * step_ + kAllowedShare * alone_;
  balance_ = std::min(most, balance_ + gain + kAllowedShare * interval.alone);
  auto& [seconds, steps, largest, has_gained] = shortfall_;
  if (interval.expected_gain) {
    const double missed = *interval.expected_gain * interval.steps - gain;
    const double kept = std::exp(-interval.steps / kShortfallSteps);
    seconds = kept * seconds + missed;
    steps = kept * steps + interval.steps;
    largest = std::max(kept * largest, missed);
    has_gained |=
        steps >= kStepsOfProof && *interval.expected_gain - seconds / steps > kDoubtfulGain * step_;
  } else if (has_gained) {  // The change may be over.
    const double kept = std::exp(-interval.steps / kRecoverySteps);
    seconds *= kept;
    largest *= kept;
  }
}

double TimeBudget::credit() const {
  if (is_waived_) return HUGE_VAL;
  return balance_ + kAllowedSeconds + step_ * (kAllowedSteps + kAllowedShare * steps_left_);
}

double TimeBudget::grace() const { return std::clamp(credit(), 0.0, kAllowedSeconds); }

// Credit is no reason to spend time, so a plan must at least gain its upkeep. The planner proposes
// a slow worker as soon as the main worker has a few bad steps. So a plan that adds workers must
// beat the main worker's usual step, and the doubtful part of that gain counts only a little.
// The payback steps may be a guess. So the doubtful part counts only for the steps that will surely
// come, or for as many as the run has made, whichever is more.
bool TimeBudget::pays_back(const Request& request) const {
  if (is_waived_) return true;
  if (!request.payback_steps) return request.upkeep <= std::max(0.0, request.gain);
  const double usual_gain = request.gain - request.upkeep - (step_ - usual_step_);
  const double doubtful = std::min(usual_gain, kDoubtfulGain * usual_step_);
  const double steps_so_far = step_ > 0 ? alone_ / step_ : 0;
  const double likely_steps = std::min(*request.payback_steps, std::max(steps_left_, steps_so_far));
  const double payback =
      (usual_gain - doubtful) * *request.payback_steps + kDoubtfulWeight * doubtful * likely_steps;
  return request.cost + request.reserve <= payback;
}

// A plan that gains may go on without credit, because nothing repays a debt sooner.
bool TimeBudget::allows(const Request& request) const {
  if (!pays_back(request)) return false;
  const double missed = std::max(0.0, shortfall_.seconds - shortfall_.largest);
  const double expected_gain = request.gain - request.upkeep;
  const double gain = expected_gain - missed / std::max(1.0, shortfall_.steps);
  const double cost = request.cost + request.reserve;
  // Plans that have lost half of the allowance, and have never gained, show that the estimates are
  // poor. The next loan then needs a clearer gain.
  const bool has_misjudged = !shortfall_.has_gained && -balance_ > credit();
  const double doubtful = (has_misjudged ? 2 : 1) * kDoubtfulGain * step_;
  const auto loan = [&](double each) {
    return kLoanShare * std::max(0.0, each - doubtful) * steps_left_;
  };
  if (gain > 0) return request.cost == 0 || cost <= credit() + loan(gain);
  // After a change of a speed or a link, the planner needs some steps to find a better plan.
  const bool adapts = shortfall_.has_gained && request.cost == 0;
  const double overdraft = adapts ? std::min(loan(expected_gain), kRecoverySteps * step_) : 0;
  return cost - kStepsToStop * gain <= credit() + overdraft;
}

}  // namespace paceline::core::lockstep
