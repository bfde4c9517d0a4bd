#include "paceline/lockstep/step_flags.h"

#include <algorithm>
#include <vector>

#include <gtest/gtest.h>

namespace paceline::lockstep {
namespace step_flags_test {

using enum protocol::Certainty;
using protocol::ReducedFlags;
using protocol::StepFlags;

ReducedFlags in_both_orders(std::vector<WeightedFlags> inputs) {
  const ReducedFlags forwards = reduce_flags(inputs);
  std::ranges::reverse(inputs);
  EXPECT_EQ(reduce_flags(inputs), forwards);
  return forwards;
}

TEST(ReduceFlags, OneWorkerWithAnyWeightSplitsVetoesOrAsksForAResend) {
  const StepFlags skips{.skips = {.backward = true}};
  const StepFlags other{
      .skips = {.backward = true, .earlier = 1}, .vetoes_repeat = true, .needs_resend = true};
  EXPECT_EQ(in_both_orders({{skips, 1}, {skips, 7}, {other, 0}}), ReducedFlags{skips});
  EXPECT_EQ(in_both_orders({{skips, 1e9}, {other, 1e-9}}),
            (ReducedFlags{{.vetoes_repeat = true, .needs_resend = true}, true}));
  EXPECT_EQ(in_both_orders({}), ReducedFlags{});
}

TEST(ReduceFlags, SeedsGoByCertaintyThenCount) {
  const StepFlags known{.certainty = Known, .seeds = 1};
  const StepFlags few{.certainty = Counted, .seeds = 2};
  const StepFlags many{.certainty = Counted, .seeds = 4};
  const StepFlags abstains{.seeds = 9};
  EXPECT_EQ(in_both_orders({{few}, {many}, {abstains}}), ReducedFlags{many});
  EXPECT_EQ(in_both_orders({{known}, {many}}), ReducedFlags{known});
}

TEST(ReduceFlags, TheScheduleValueWithTheHighestPriorityWins) {
  const StepFlags minor{.schedule_priority = 1, .schedule_value = 9};
  const StepFlags low{.schedule_priority = 2, .schedule_value = 0.25};
  const StepFlags high{.schedule_priority = 2, .schedule_value = 0.5};
  EXPECT_EQ(in_both_orders({{minor, 1}, {StepFlags{}, 1}}), ReducedFlags{minor});
  EXPECT_EQ(in_both_orders({{minor, 1}, {low, 1}, {high, 0}}), ReducedFlags{high});
}

}  // namespace step_flags_test
}  // namespace paceline::lockstep
