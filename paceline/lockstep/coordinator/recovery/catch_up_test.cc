#include "paceline/lockstep/coordinator/recovery/catch_up.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::catch_up_test {

using namespace core::testing;

class CatchUpTest : public PartsTest {
 protected:
  Replication replication{run, job, {run, job.script, std::nullopt}};
};

TEST_F(CatchUpTest, TheMainWorkerReplaysExactStepsButNoMerges) {
  replication.journal.move_to(id_of(best));
  for (std::uint64_t step = 5; step < 10; ++step)
    replication.journal.append({{.round = step, .step = step}});
  job.planner_input.user.merges = true;
  EXPECT_FALSE(replication.replay.can_recover(kMain));
  job.planner_input.user.merges = false;
  ASSERT_TRUE(replication.replay.can_recover(kMain));
  Membership(run, replication).recover(kMain);
  EXPECT_EQ(sent_to<protocol::Assign>(kMain).size(), 3U)
      << "the others follow when it has made these";
}

TEST_F(CatchUpTest, TheOthersWaitForACopyThatWouldOutlastTheJournal) {
  job.planner_input.float32_bytes = 500e6;  // A copy takes 1.5 s, and a replayed step 0.5 s.
  const Replication large{run, job, {run, job.script, std::nullopt}};
  job.plan.step_seconds = 0.7;
  EXPECT_TRUE(large.replay.can_recover(kSecond));
  job.plan.encoding = {Compression::BFloat16};
  job.plan.step_seconds = 0.4;
  EXPECT_FALSE(large.replay.can_recover(kSecond));
}

}  // namespace paceline::lockstep::catch_up_test
