#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/base/ids.h"

namespace paceline::lockstep {

// Distance of a worker's weights from the majority's, relative to their norm.
struct Drift {
  double distance = 0;
  bool has_16_bits = false;  // Some of the weights that differ are bfloat16 or float16.

  bool is_notable() const { return distance >= 1e-5; }
  bool is_rounding() const { return distance < (has_16_bits ? 2e-2 : 1e-4); }
  bool is_severe() const { return distance >= (has_16_bits ? 5e-2 : 1e-2); }
  // Takes the seconds that a repair would cost, and the seconds since the last repair.
  bool needs_copy(double price, double elapsed) const;
};

// After a synchronous step all workers have applied the same gradient to the same weights. This
// class compares what they report, and finds out who is wrong.
class DriftCheck {
 public:
  struct Evidence {
    double norm = 0;                 // Norm of the gradient that the optimizer got. 0: unknown.
    std::vector<float> sample = {};  // A few weights. Most steps have none.
  };
  struct Comparison {
    // The worker whose weights are corrupt. Of two workers, it is the one that has moved far more.
    std::optional<WorkerId> corrupt = {};
    std::map<WorkerId, Drift> drift = {};  // Only notable drift.
    // In several steps the scripts have turned the same mean into different gradients.
    bool has_own_gradients = false;
    bool has_unequal_norms = false;  // They have done so in this step.
  };

  Comparison compare(const std::map<WorkerId, Evidence>& workers);

 private:
  std::vector<float> agreed_;  // The majority's last sample.
  std::uint64_t unequal_steps_ = 0;
  std::uint64_t equal_steps_ = 0;  // since the last unequal one
};

}  // namespace paceline::lockstep
