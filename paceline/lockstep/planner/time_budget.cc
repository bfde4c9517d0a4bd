#include "paceline/lockstep/planner/time_budget.h"

#include <algorithm>
#include <cmath>

namespace paceline::core::lockstep {
namespace {

// The allowance is smaller than the guaranteed limit. The rest covers errors of the estimates.
constexpr double kAllowedShare = 0.0125;
constexpr double kAllowedSteps = 1.6;
constexpr double kAllowedSeconds = 0.9;
constexpr double kKeptSeconds = 0.2;  // Credit that a wait in vain leaves for a later try.
// Limit of the savings, so that old gains do not hide new losses for long.
constexpr double kMaxSavedSteps = 50;
constexpr double kMaxSavedSeconds = 10;
constexpr double kDoubtfulGain = 0.15;   // Share of a step. Only a gain beyond it secures a loan.
constexpr double kLoanShare = 0.3;       // of that gain
constexpr double kNoise = 0.05;          // Share of a step. A smaller gain pays back nothing.
constexpr double kStepsToAudit = 7;      // Shared steps that need no further audit (AuditSchedule).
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
  const double max_balance = kMaxSavedSeconds + kMaxSavedSteps * step_ + kAllowedShare * alone_;
  balance_ = std::min(max_balance, balance_ + gain + kAllowedShare * interval.alone);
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

double TimeBudget::grace() const {
  return std::clamp(credit() - kKeptSeconds, 0.0, kAllowedSeconds - kKeptSeconds);
}

// A plan must pass two tests. It must be worth its cost, because credit is no reason to spend time.
// And the run must keep its guarantee even if it ends at the first possible step.
std::optional<Refusal> TimeBudget::refusal(const Request& request) const {
  if (is_waived_) return std::nullopt;
  if (request.upkeep > std::max(0.0, request.gain)) return Refusal::Upkeep;
  const double expected_gain = request.gain - request.upkeep;
  const double missed = std::max(0.0, shortfall_.seconds - shortfall_.largest);
  const double gain = expected_gain - missed / std::max(1.0, shortfall_.steps);
  const bool was_slower = missed > 0 && gain < expected_gain / 2;
  // The planner proposes a slow worker as soon as the main worker has a few bad steps. So a plan
  // that adds workers must beat the main worker's usual step.
  const double usual_gain = expected_gain - (step_ - usual_step_) - kNoise * usual_step_;
  if (request.payback_steps && request.cost + request.reserve > usual_gain * *request.payback_steps)
    return was_slower ? Refusal::WasSlower : Refusal::FewSteps;

  // Plans that have lost half of the allowance, and have never gained, show that the estimates are
  // poor. The next loan then needs a clearer gain.
  const bool has_misjudged = !shortfall_.has_gained && -balance_ > credit();
  const double doubtful = (has_misjudged ? 2 : 1) * kDoubtfulGain * step_;
  const auto loan = [&](double each) {
    return kLoanShare * std::max(0.0, each - doubtful) * steps_left_;
  };
  if (gain > 0) {
    // A plan that gains may go on without credit, because nothing repays a debt sooner. Its last
    // audit is due only after some steps, whose gain pays for it.
    const double cost = request.cost + std::max(0.0, request.reserve - kStepsToAudit * gain);
    if (request.cost == 0 || cost <= credit() + loan(gain)) return std::nullopt;
    return was_slower ? Refusal::WasSlower : Refusal::NoCredit;
  }
  // After a change of a speed or a link, the planner needs some steps to find a better plan.
  const bool adapts = shortfall_.has_gained && request.cost == 0;
  const double overdraft = adapts ? std::min(loan(expected_gain), kRecoverySteps * step_) : 0;
  if (request.cost + request.reserve - kStepsToStop * gain <= credit() + overdraft)
    return std::nullopt;
  return was_slower ? Refusal::WasSlower : Refusal::FewSteps;
}

}  // namespace paceline::core::lockstep
