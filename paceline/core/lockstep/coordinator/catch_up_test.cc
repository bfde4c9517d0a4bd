#include "paceline/core/lockstep/coordinator/catch_up.h"

#include "tests/fixtures/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::catch_up_test {

using namespace testing;

class CatchUpTest : public PartsTest {
 protected:
  Recovery recovery{run, job, {run, job.script, std::nullopt}};
};

TEST_F(CatchUpTest, TheMainWorkerReplaysExactStepsButNoMerges) {
  recovery.journal.move_to(id_of(lead));
  for (std::uint64_t step = 5; step < 10; ++step)
    recovery.journal.append({{.round = step, .step = step}});
  run.progress.set_mode(protocol::Mode::Local);
  EXPECT_FALSE(recovery.replay.can_follow(kMain));
  run.progress.set_mode(protocol::Mode::Exact);
  ASSERT_TRUE(recovery.replay.can_follow(kMain));
  CatchUp(run, recovery).follow(kMain);
  EXPECT_EQ(sent_to<protocol::Assign>(kMain).size(), 3U)
      << "the others follow when it has made these";
}

}  // namespace paceline::core::lockstep::catch_up_test
