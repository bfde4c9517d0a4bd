#include "paceline/parameter_server/coordinator/resize_cost.h"

#include <algorithm>

#include "paceline/base/median.h"

namespace paceline::parameter_server {

bool ResizeCost::observe(double share, double seconds) {
  constexpr std::size_t kRememberedSizes = 64;
  constexpr std::size_t kRememberedExtras = 5;
  constexpr double kMinSlowdown = 2;  // A smaller one may be noise.
  if (std::ranges::count(shares_, share) > 0) {
    warm_ = {share, seconds};
    return true;
  }
  if (shares_.size() == kRememberedSizes) shares_.erase(shares_.begin());
  shares_.push_back(share);
  if (!warm_) return shares_.size() == 1;  // StepCosts expects a warm-up in the first pass.
  // The fixed cost of a pass is unknown here, so this is an upper bound.
  const double expected = warm_->seconds * std::max(1.0, share / warm_->share);
  const bool is_slow = seconds > kMinSlowdown * expected;
  if (extras_.size() == kRememberedExtras) extras_.erase(extras_.begin());
  extras_.push_back(is_slow ? seconds - expected : 0);
  return !is_slow;
}

double ResizeCost::seconds() const { return extras_.empty() ? 0 : lower_median(extras_); }

}  // namespace paceline::parameter_server
