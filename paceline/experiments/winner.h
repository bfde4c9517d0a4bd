#pragma once

#include <optional>
#include <string>
#include <vector>

#include "paceline/experiments/compare.h"

namespace paceline::experiments {

struct Winner {
  std::vector<std::string> policies;  // The best policy, and all others within 1% of it.
  std::string measure;                // Name of the deciding metric in the JSON.
  std::string text;
};

// Ranks by the mean time to the target if a policy has reached the target with every seed, and
// otherwise by throughput. There is no winner without two policies that have metrics.
std::optional<Winner> winner_of(const Comparison& comparison);

}  // namespace paceline::experiments
