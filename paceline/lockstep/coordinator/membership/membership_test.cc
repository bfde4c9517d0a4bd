#include "paceline/lockstep/coordinator/membership/membership.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::membership_test {

using namespace core::testing;

class MembershipTest : public PartsTest {
 protected:
  Replication replication{run, job, {run, job.script, std::nullopt}};
  Membership members{run, replication};
};

TEST_F(MembershipTest, AStragglerThatHasFailedToFollowNeedsACopy) {
  const MemberState& state = run.roster.at(kSecond).state;
  members.mark_late(kSecond);
  members.take(kSecond, at_step(5));
  EXPECT_EQ(state, MemberState::Late) << "that report is older than the roll call";
  members.take(kSecond, at_step(5, run.progress.last_round()));
  EXPECT_EQ(state, MemberState::Back);
  using enum MemberEvent;
  for (const MemberEvent event : {Recover, FailToRecover, Idle, Recover})
    roster.apply(kSecond, event);
  EXPECT_EQ(state, MemberState::NeedsCopy);
}

TEST_F(MembershipTest, AWorkerThatSkipsAnEpochHearsOfItOnceAndLosesItsReplica) {
  members.end_epochs({{kSecond, 0}, {kThird, 1}, {kThird, 2}});
  EXPECT_EQ(sent_to<protocol::EpochOver>(kThird).size(), 1U);
  EXPECT_TRUE(run.roster.at(kSecond).has_state(best));
  EXPECT_FALSE(run.roster.at(kThird).has_replica());
}

TEST_F(MembershipTest, TheSnapshotOfACondemnedReplicaIsDropped) {
  Snapshots& snapshots = replication.snapshots;
  snapshots.fetch(kSecond);
  ASSERT_TRUE(snapshots.take(kSecond, {1, best}));
  snapshots.take(kSecond, {1}, payload_of(std::vector<float>(10)));
  members.invalidate_replica(kThird, Health::Corrupt);
  EXPECT_TRUE(snapshots.replica());
  members.invalidate_replica(kSecond, Health::Corrupt);
  EXPECT_FALSE(snapshots.replica());
}

}  // namespace paceline::lockstep::membership_test
