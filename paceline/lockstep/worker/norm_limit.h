#pragma once

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <optional>

#include "paceline/core/gradient_guard.h"

namespace paceline::lockstep {

// The worker's side of the guard against corrupt gradients (core/gradient_guard.h). Invariant: only
// finite gradients that the script has applied raise the limit.
class NormLimit {
 public:
  // A GradScaler lets gradients overflow on purpose, but only a few times in a row. Returns the
  // norm, or 0 for such an expected overflow, which the guard then ignores.
  double ignore_expected_overflow(double norm, bool is_allowed) {
    if (std::isfinite(norm) && norm > 0) overflows_ = 0;
    return !std::isfinite(norm) && is_allowed && ++overflows_ < kMaxOverflows ? 0 : norm;
  }
  double limit(double assigned) const {
    return core::GradientGuard::limit_for(assigned, largest_norm_);
  }
  void note_applied(double norm) {
    if (std::isfinite(norm)) largest_norm_ = std::max(largest_norm_, norm);
  }

  struct Refusal {
    std::uint64_t round;
    double norm;
  };
  std::optional<Refusal> refusal;  // Null when the coordinator knows of it.

 private:
  static constexpr std::uint32_t kMaxOverflows = 12;  // Each halves the scale, from 2^16 on.

  std::uint32_t overflows_ = 0;  // in a row
  double largest_norm_ = 0;
};

// NaN is the largest norm.
inline double larger_norm(double one, double other) {
  return std::isnan(one) || one > other ? one : other;
}

}  // namespace paceline::lockstep
