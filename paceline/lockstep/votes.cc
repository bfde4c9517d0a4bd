#include "paceline/lockstep/votes.h"

#include <algorithm>
#include <set>
#include <tuple>

namespace paceline::core::lockstep {

protocol::Tally tally(std::span<const Ballot> ballots) {
  protocol::Vote result;
  std::set<protocol::Skips> skips;
  // The most certain count of seeds wins. In a tie the larger count wins, because a worker may miss
  // a draw, but never counts one too many.
  std::tuple seeds(protocol::Certainty::None, 0.0);
  // Another worker's value wins over the main worker's, so the main worker can compare the two. In
  // a tie the larger value wins.
  std::tuple scheduler(protocol::ValueSource::None, 0.0);
  for (const auto& [vote, weight] : ballots) {
    if (vote.certainty != protocol::Certainty::None)
      seeds = std::max(seeds, std::tuple(vote.certainty, vote.seeds));
    if (vote.scheduler_source != protocol::ValueSource::None)
      scheduler = std::max(scheduler, std::tuple(vote.scheduler_source, vote.scheduler_value));
    if (weight == 0) continue;
    skips.insert(vote.skips);
    result.vetoes_repeat |= vote.vetoes_repeat;
    result.needs_resend |= vote.needs_resend;
  }
  std::tie(result.certainty, result.seeds) = seeds;
  std::tie(result.scheduler_source, result.scheduler_value) = scheduler;
  if (skips.size() == 1) result.skips = *skips.begin();
  return {result, skips.size() > 1};
}

}  // namespace paceline::core::lockstep
