#include "paceline/parameter_server/coordinator/guard/gradient_norms.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {

// A rare sample can have a huge gradient too, but the next one is usual again. After an explosion
// the next gradient is even larger, or not finite.
bool GradientNorms::take(const PendingPush& push) {
  constexpr double kRemembered = 100;  // pushes
  constexpr double kPeakGrowth = 1.05;
  constexpr double kExplosion = 1000;
  const double norm = push.norm;
  const bool is_huge = count_ > 0 && norm > kExplosion * peak_;
  const bool has_exploded = std::exchange(was_huge_, is_huge) && (is_huge || push.trained.empty());
  if (norm > 0) {
    last_ = norm;
    if (count_ < kRemembered)
      peak_ = std::max(peak_, count_ == 0 ? norm : std::min(norm, kPeakGrowth * peak_));
    const double bounded = count_ == 0 ? norm : std::min(norm, 2 * usual_);
    usual_ += (bounded - usual_) / std::min(++count_, kRemembered);
  }
  return has_exploded;
}

}  // namespace paceline::parameter_server
