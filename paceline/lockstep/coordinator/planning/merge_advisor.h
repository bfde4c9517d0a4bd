#pragma once

#include <optional>
#include <span>
#include <vector>

#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::core::lockstep {

// Tells the user what --merge would gain if the links are too slow for synchronous steps. Merges
// change the result, so the run never begins them by itself.
class MergeAdvisor {
 public:
  MergeAdvisor(const RunState& run, const Job& job) : run_(run), job_(job) {}

  // Rates the job's plan. Returns the advice at most once.
  std::optional<protocol::Finding> review(std::span<const Candidate> candidates);

 private:
  const RunState& run_;
  const Job& job_;
  Time due_{};
  std::vector<double> gains_;  // The last estimates in a row that favour merges.
};

}  // namespace paceline::core::lockstep
