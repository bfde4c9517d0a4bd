#include "paceline/core/lockstep/coordinator/roster.h"

#include "tests/fixtures/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::roster_test {

using namespace testing;

using RosterTest = PartsTest;

TEST_F(RosterTest, AStragglerThatHasFailedToFollowNeedsACopy) {
  const MemberState& state = run.roster.at(kSecond).state;
  excuse(kSecond);
  run.roster.take(kSecond, at_step(5));
  EXPECT_EQ(state, MemberState::Late) << "that report is older than the roll call";
  run.roster.take(kSecond, at_step(5, run.roster.last_round()));
  EXPECT_EQ(state, MemberState::Back);
  using enum MemberEvent;
  for (const MemberEvent event : {Follow, FailToFollow, Idle, Follow})
    run.roster.apply(kSecond, event);
  EXPECT_EQ(state, MemberState::NeedsCopy);
}

TEST_F(RosterTest, AWorkerThatSkipsAnEpochHearsOfItOnceAndLosesItsReplica) {
  run.roster.tell({{kSecond, 0}, {kThird, 1}, {kThird, 2}});
  EXPECT_EQ(sent_to<protocol::EpochOver>(kThird).size(), 1U);
  EXPECT_TRUE(run.roster.at(kSecond).has_state(best));
  EXPECT_FALSE(run.roster.at(kThird).has_replica());
}

}  // namespace paceline::core::lockstep::roster_test
