#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::stepper_test {

using StepperTest = WorkerFixture;

TEST_F(StepperTest, AnAbortedStepCountsOnlyIfItForbidsAborts) {
  protocol::Assign assign = round(1, Mode::Alone);
  const protocol::Position before = position();
  receive(assign);
  ASSERT_EQ(next(), Action::Train);
  worker.loop().abort_step();
  EXPECT_EQ(position(), before);
  ++assign.round;
  receive(assign);
  ASSERT_EQ(next(), Action::Train);
  worker.rounds().step()->forbid_abort();
  worker.loop().abort_step();
  EXPECT_EQ(position().step, 1U);
  EXPECT_TRUE(position().trained.empty() && !position().is_exact);
}

TEST_F(StepperTest, TheNormLimitExcusesElevenOverflowsAndReportsTheNext) {
  protocol::Assign assign = round(1, Mode::Alone);
  assign.limit = 10;
  assign.overflow.is_allowed = true;
  receive(assign);
  ASSERT_EQ(next(), Action::Train);
  for (int i = 0; i < 11; ++i) EXPECT_TRUE(worker.rounds().step()->may_apply(HUGE_VAL));
  EXPECT_FALSE(worker.rounds().step()->may_apply(HUGE_VAL));
  worker.loop().abort_step();
  EXPECT_EQ(sent<protocol::Report>().back().refused_norm, HUGE_VAL);
}

}  // namespace paceline::lockstep::stepper_test
