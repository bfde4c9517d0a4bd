#include "paceline/lockstep/votes.h"

#include <algorithm>
#include <vector>

#include <gtest/gtest.h>

namespace paceline::lockstep {
namespace votes_test {

using enum protocol::Certainty;
using protocol::Tally;
using protocol::Vote;

Tally in_both_orders(std::vector<Ballot> ballots) {
  const Tally forwards = tally(ballots);
  std::ranges::reverse(ballots);
  EXPECT_EQ(tally(ballots), forwards);
  return forwards;
}

TEST(Votes, OneWorkerWithAnyWeightSplitsVetoesOrAsksForAResend) {
  const Vote skips{.skips = {.backward = true}};
  const Vote other{
      .skips = {.backward = true, .earlier = 1}, .vetoes_repeat = true, .needs_resend = true};
  EXPECT_EQ(in_both_orders({{skips, 1}, {skips, 7}, {other, 0}}), Tally{skips});
  EXPECT_EQ(in_both_orders({{skips, 1e9}, {other, 1e-9}}),
            (Tally{{.vetoes_repeat = true, .needs_resend = true}, true}));
  EXPECT_EQ(in_both_orders({}), Tally{});
}

TEST(Votes, SeedsGoByCertaintyThenCount) {
  const Vote known{.certainty = Known, .seeds = 1};
  const Vote few{.certainty = Counted, .seeds = 2};
  const Vote many{.certainty = Counted, .seeds = 4};
  const Vote abstains{.seeds = 9};
  EXPECT_EQ(in_both_orders({{few}, {many}, {abstains}}), Tally{many});
  EXPECT_EQ(in_both_orders({{known}, {many}}), Tally{known});
}

TEST(Votes, TheScheduleValueWithTheHighestPriorityWins) {
  const Vote minor{.schedule_priority = 1, .schedule_value = 9};
  const Vote low{.schedule_priority = 2, .schedule_value = 0.25};
  const Vote high{.schedule_priority = 2, .schedule_value = 0.5};
  EXPECT_EQ(in_both_orders({{minor, 1}, {Vote{}, 1}}), Tally{minor});
  EXPECT_EQ(in_both_orders({{minor, 1}, {low, 1}, {high, 0}}), Tally{high});
}

}  // namespace votes_test
}  // namespace paceline::lockstep
