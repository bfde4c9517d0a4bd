#include "paceline/experiments/winner.h"

#include "paceline/base/text.h"
#include "paceline/experiments/compare_json.h"
#include "paceline/monitoring/report/figures.h"

namespace paceline::experiments {
namespace {

// Higher is faster.
Spread speed_of(const PolicyOutcome& policy, bool by_target) {
  if (!by_target) return throughput_of(policy);
  const Spread time = spread_of(policy, &Outcome::seconds_to_target);
  return {1 / time.mean, 1 / time.high, 1 / time.low, time.count};
}

}  // namespace

std::optional<Winner> winner_of(const Comparison& comparison) {
  std::vector<monitoring::ReportRun> runs;
  for (const PolicyOutcome& policy : comparison.policies)
    runs.push_back({.summary = summary_of(comparison, policy)});
  const monitoring::Ranking ranking = monitoring::rank_runs(runs);
  if (runs.size() < 2 || ranking.winners == 0) return std::nullopt;
  const bool by_target = ranking.measure == "seconds_to_target";
  const auto at = [&](std::size_t place) -> const PolicyOutcome& {
    return comparison.policies[ranking.order[place]];
  };

  Winner winner{.measure = ranking.measure};
  for (std::size_t place = 0; place < ranking.winners; ++place)
    winner.policies.push_back(at(place).policy);
  const std::vector<std::string> others(winner.policies.begin(), winner.policies.end() - 1);
  winner.text = cat(join(others), others.empty() ? "" : " and ", winner.policies.back(),
                    others.empty() ? " wins" : " tie",
                    by_target ? " on time to the target accuracy" : " on throughput");
  if (ranking.winners < ranking.order.size()) {
    const Spread best = speed_of(at(0), by_target);
    const Spread next = speed_of(at(ranking.winners), by_target);
    winner.text +=
        cat(", ", fixed(best.mean / next.mean, 2), "x as fast as ", at(ranking.winners).policy);
    if (next.high >= best.low) winner.text += ", but their ranges over the seeds overlap";
  }
  winner.text += by_target ? "." : ". Throughput does not show how well a policy learns.";
  return winner;
}

}  // namespace paceline::experiments
