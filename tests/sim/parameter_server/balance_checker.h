#pragma once

#include <algorithm>
#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "tests/sim/scenario.h"

namespace paceline::sim {

// Checks invariant 20: the groups of partitioned data reach a good pace, and then stay.
class BalanceChecker {
 public:
  void see_version(Version version, Time now) {
    while (updates_.size() < version) updates_.push_back(now);
  }
  void see_regrouping(Time now) { regroupings_.push_back(now); }
  std::size_t regroupings() const { return regroupings_.size(); }

  // The median keeps out the short stalls, which must not change the groups.
  std::string check_end(const Balance& balance) const {
    if (updates_.size() <= Balance::kLastSteps) return "invariant 20: the run is too short";
    std::vector<Duration> steps;
    for (std::size_t i = updates_.size() - Balance::kLastSteps; i < updates_.size(); ++i)
      steps.push_back(updates_[i] - updates_[i - 1]);
    std::ranges::sort(steps);
    if (const Duration median = steps[steps.size() / 2]; median > balance.step) {
      return cat("invariant 20: a step takes ", fixed(to_seconds(median), 3), " s, and at most ",
                 fixed(to_seconds(balance.step), 3), " s are good");
    }
    const Time calm = updates_[updates_.size() - Balance::kLastSteps];
    // A true gain near the threshold may cross it at any time, but only once.
    if (std::ranges::count_if(regroupings_, [&](Time at) { return at > calm; }) > 1)
      return cat("invariant 20: the run still regroups at ", to_seconds(regroupings_.back()), " s");
    if (regroupings_.size() > balance.max_regroupings)
      return cat("invariant 20: the run regroups ", regroupings_.size(), " times");
    return {};
  }

 private:
  std::vector<Time> updates_;
  std::vector<Time> regroupings_;
};

}  // namespace paceline::sim
