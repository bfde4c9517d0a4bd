#pragma once

#include <map>
#include <optional>
#include <vector>

#include "paceline/base/ids.h"

namespace paceline::core::lockstep {

// After an exact step all workers have applied the same gradient to the same weights. This class
// compares what they report, and finds out who is wrong.
class DriftCheck {
 public:
  struct Evidence {
    double norm = 0;                 // Norm of the gradient that the optimizer got. 0: unknown.
    std::vector<float> sample = {};  // A few weights. Most steps have none.
    bool is_trusted = true;          // Otherwise the evidence counts only against its own worker.
  };
  struct Verdict {
    // The worker whose weights are garbage. Of two workers, it is the one that has moved far more.
    std::optional<WorkerId> spoiled = {};
    // Distance of each drifted worker's weights from the majority's, relative to their norm.
    std::map<WorkerId, double> drift = {};
  };

  Verdict compare(const std::map<WorkerId, Evidence>& workers);

 private:
  std::vector<float> agreed_;  // The majority's last sample.
};

}  // namespace paceline::core::lockstep
