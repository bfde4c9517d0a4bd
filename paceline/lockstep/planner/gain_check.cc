#include "paceline/lockstep/planner/gain_check.h"

#include <algorithm>
#include <numeric>
#include <utility>

namespace paceline::lockstep {
namespace {

constexpr double kClearGain = 1.15;  // Minimum speed-up that is not in doubt.
constexpr std::size_t kStepsRemembered = 5 * kTrialSteps;

}  // namespace

// One slow step may be an accident, such as a stall, so it does not count.
double GainCheck::shared_seconds() const {
  const double sum = std::accumulate(shared_.begin(), shared_.end(), 0.0);
  return (sum - std::ranges::max(shared_)) / static_cast<double>(shared_.size() - 1);
}

double GainCheck::next_pause(double cost) const {
  return std::max(2 * pause_, kBackoffFactor * cost);
}

void GainCheck::record(Time now, double seconds, bool is_typical, Alone alone) {
  const double whole = alone.timed.value_or(alone.estimated);
  lost_ += seconds - whole;
  if (!is_typical || whole_steps_ > 0 || !allows_sharing(now)) return;
  if (shared_.size() == kStepsRemembered) shared_.pop_front();
  shared_.push_back(seconds);
  if (awaited_steps_ > 0 && --awaited_steps_ > 0) return;

  const double shared = shared_seconds();
  timed_ = alone.timed && shared > whole ? std::optional(TimedSteps{shared, whole}) : std::nullopt;
  if (std::exchange(is_comparing_, false)) {
    since_ = now;
    if (timed_) shares_from_ = now + from_seconds(pause_ = next_pause(std::max(lost_, shared)));
    return;
  }
  if (alone.timed && kClearGain * shared < whole) return;
  // If sharing seems to lose, whole steps cost nothing, and are due at once.
  if (!timed_) {
    // Until a whole step is timed, the doubt is too large to wait for the sake of its exchange.
    const double cost = whole - shared + (alone.timed ? alone.exchange : 0);
    const double pause = next_pause(static_cast<double>(kFewSteps) * cost);
    if (to_seconds(now - since_) < pause) return;
    pause_ = std::max(pause, static_cast<double>(kTrialSteps) * shared);
  }
  // A plan's first steps are slow for many reasons, so they only raise the doubt.
  if (shared_.size() == kTrialSteps) shared_.clear();
  whole_steps_ = kFewSteps;
  awaited_steps_ = kTrialSteps;
  is_comparing_ = true;
}

bool GainCheck::take_whole_step() {
  if (whole_steps_ == 0) return false;
  --whole_steps_;
  return true;
}

void GainCheck::restart(Time now, double cost) {
  lost_ += cost;
  shared_.clear();
  awaited_steps_ = kTrialSteps;
  whole_steps_ = 0;
  is_comparing_ = false;
  since_ = now;
}

void GainCheck::forget_losses() {
  shares_from_ = {};
  pause_ = 0;
  timed_.reset();
}

// The first steps of a run are slow for many reasons. So if the cost model ends the first try, it
// may also begin the second one soon.
void GainCheck::stop_sharing(Time now, double transfer) {
  const bool is_first = std::exchange(is_first_try_, false);
  const double lost = std::exchange(lost_, 0);
  if (!allows_sharing(now)) return;
  if (lost < 0) pause_ = 0;  // Sharing has paid, so a speed or a link has changed.
  if (lost <= 0) return;
  if (!is_first) pause_ = next_pause(lost);
  shares_from_ = now + from_seconds(is_first ? kBackoffFactor * transfer : pause_);
}

}  // namespace paceline::lockstep
