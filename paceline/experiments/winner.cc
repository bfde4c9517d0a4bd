#include "paceline/experiments/winner.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/experiments/compare_json.h"

namespace paceline::experiments {
namespace {

constexpr double kTie = 1.01;

// A higher score is better. A policy that has missed the target scores 0.
struct Score {
  std::string policy;
  Spread spread;
};

Spread target_score(const PolicyOutcome& policy) {
  const Spread time = spread_of(policy, &Outcome::seconds_to_target);
  if (time.count < policy.outcomes.size()) return {};
  return {1 / time.mean, 1 / time.high, 1 / time.low, time.count};
}

}  // namespace

std::optional<Winner> winner_of(const Comparison& comparison) {
  const bool by_target = std::ranges::any_of(
      comparison.policies, [](const PolicyOutcome& each) { return target_score(each).mean > 0; });
  std::vector<Score> scores;
  for (const PolicyOutcome& each : comparison.policies) {
    scores.push_back({each.policy, by_target ? target_score(each) : throughput_of(each)});
  }
  std::ranges::stable_sort(scores, {}, [](const Score& score) { return -score.spread.mean; });
  if (scores.size() < 2 || scores.front().spread.mean == 0) return std::nullopt;
  const Spread best = scores.front().spread;

  Winner winner{.measure = by_target            ? "seconds_to_target"
                           : comparison.trained ? "samples_per_second"
                                                : "batches_per_second"};
  auto next = scores.begin();
  for (; next != scores.end() && next->spread.mean * kTie >= best.mean; ++next) {
    winner.policies.push_back(next->policy);
  }
  const std::vector<std::string> others(winner.policies.begin(), winner.policies.end() - 1);
  winner.text = cat(join(others), others.empty() ? "" : " and ", winner.policies.back(),
                    others.empty() ? " wins" : " tie",
                    by_target ? " on time to the target accuracy" : " on throughput");
  if (next != scores.end() && next->spread.mean > 0) {
    winner.text +=
        cat(", ", fixed(best.mean / next->spread.mean, 2), "x as fast as ", next->policy);
    if (next->spread.high >= best.low) winner.text += ", but their ranges over the seeds overlap";
  }
  winner.text += by_target ? "." : ". Throughput does not show how well a policy learns.";
  return winner;
}

}  // namespace paceline::experiments
