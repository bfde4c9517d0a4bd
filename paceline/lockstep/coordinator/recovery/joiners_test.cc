#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::joiners_test {

using namespace core::testing;

class JoinersTest : public PartsTest {
 protected:
  void join(WorkerId worker) {
    set_report(worker, at_step(0));
    run.links.slow_down(worker, 1e9);
    ASSERT_TRUE(joiners.can_join(worker, kMain));
    roster.apply(worker, MemberEvent::Join);
    joiners.join(worker, kMain);
  }

  Snapshots snapshots{run, job.script, std::nullopt};
  MergeLog log{40};
  Joiners joiners{run, job, snapshots, log};
};

TEST_F(JoinersTest, NobodyWaitsForAJoiner) {
  join(kSecond);
  roster.assign(kSecond, run.progress.next_round());
  EXPECT_TRUE(unsettled(run.roster).empty());
  EXPECT_TRUE(run.roster.behind().empty());
}

TEST_F(JoinersTest, AJoinerWhoseSnapshotIsLostGoesToTheBarrier) {
  join(kSecond);
  EXPECT_EQ(joiners.next(kSecond), CatchUpStep::Wait);
  snapshots.forget(kMain);
  EXPECT_EQ(joiners.next(kSecond), CatchUpStep::Arrive);
  EXPECT_FALSE(joiners.can_join(kSecond, kMain));
}

TEST_F(JoinersTest, ALaterJoinerWaitsForItsTurn) {
  join(kSecond);
  set_report(kMain, at_step(6));
  join(kThird);
  EXPECT_EQ(sent_to<protocol::FetchReplica>(kMain).size(), 1U);
  snapshots.forget(kMain);
  EXPECT_EQ(joiners.next(kThird), CatchUpStep::Wait);
  joiners.next(kSecond);
  EXPECT_EQ(joiners.next(kThird), CatchUpStep::Arrive);
  EXPECT_TRUE(joiners.can_join(kThird, kMain));
}

}  // namespace paceline::lockstep::joiners_test
