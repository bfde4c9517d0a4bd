#include "paceline/lockstep/coordinator/planning/merge_advisor.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/lockstep/planner/choice.h"

namespace paceline::core::lockstep {

std::optional<protocol::Finding> MergeAdvisor::review(std::span<const Candidate> candidates) {
  // Several estimates must agree, so that a short disturbance of the network causes no advice.
  constexpr std::size_t kEstimates = 7;
  constexpr Duration kBetweenEstimates = std::chrono::seconds(2);
  if (gains_.size() == kEstimates || run_.out.now() < due_) return std::nullopt;
  if (job_.planner_input.user.merges || run_.findings.would_merges_harm() ||
      run_.options.transport == Transport::Collective)
    return std::nullopt;
  due_ = run_.out.now() + kBetweenEstimates;
  if (const auto gain = gain_of_merging(job_.planner_input, candidates, job_.plan)) {
    gains_.push_back(*gain);
  } else {
    gains_.clear();
  }
  if (gains_.size() < kEstimates) return std::nullopt;
  std::ranges::sort(gains_);
  return protocol::Finding{
      protocol::Finding::Effect::Note, "slow_link",
      cat("the network is too slow for synchronous steps. With --merge the steps would probably "
          "be ",
          fixed(gains_[kEstimates / 2], 1),
          " times as fast, but merging changes the result. To try it, stop the run with Ctrl+C, "
          "and resume it with --merge")};
}

}  // namespace paceline::core::lockstep
