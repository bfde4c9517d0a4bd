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
  std::tuple best(protocol::Certainty::None, 0.0);
  for (const auto& [vote, weight] : ballots) {
    if (vote.certainty != protocol::Certainty::None)
      best = std::max(best, std::tuple(vote.certainty, vote.seeds));
    if (weight == 0) continue;
    skips.insert(vote.skips);
    result.vetoes_repeat |= vote.vetoes_repeat;
    result.needs_resend |= vote.needs_resend;
  }
  std::tie(result.certainty, result.seeds) = best;
  if (skips.size() == 1) result.skips = *skips.begin();
  return {result, skips.size() > 1};
}

}  // namespace paceline::core::lockstep
