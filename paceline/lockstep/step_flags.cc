#include "paceline/lockstep/step_flags.h"

#include <algorithm>
#include <set>
#include <tuple>

namespace paceline::lockstep {

protocol::ReducedFlags reduce_flags(std::span<const WeightedFlags> inputs) {
  protocol::StepFlags result;
  std::set<protocol::Skips> skips;
  // The most certain count of seeds wins. In a tie the larger count wins, because a worker may miss
  // a draw, but never counts one too many.
  std::tuple seeds(protocol::Certainty::None, 0.0);
  std::tuple schedule(0.0, 0.0);  // The highest priority wins, and in a tie the larger value.
  for (const auto& [flags, weight] : inputs) {
    if (flags.certainty != protocol::Certainty::None)
      seeds = std::max(seeds, std::tuple(flags.certainty, flags.seeds));
    if (flags.schedule_priority > 0)
      schedule = std::max(schedule, std::tuple(flags.schedule_priority, flags.schedule_value));
    if (weight == 0) continue;
    skips.insert(flags.skips);
    result.vetoes_repeat |= flags.vetoes_repeat;
    result.needs_resend |= flags.needs_resend;
  }
  std::tie(result.certainty, result.seeds) = seeds;
  std::tie(result.schedule_priority, result.schedule_value) = schedule;
  if (skips.size() == 1) result.skips = *skips.begin();
  return {result, skips.size() > 1};
}

}  // namespace paceline::lockstep
