#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::gradient_stepper_test {

struct GradientStepperTest : WorkerFixture {
  void SetUp() override {
    receive(round(1, Mode::Synchronous));
    ASSERT_EQ(next(), Action::Train);
    worker.rounds().gradient_step()->set_flags({.needs_resend = true});
    worker.rounds().gradient_step()->ready(0, 1);
  }
};

TEST_F(GradientStepperTest, ACommittedMeanOutlivesTheLink) {
  EXPECT_EQ(worker.loop().await_mean(), Outcome::Wait);
  commit(1, 5);
  input(core::PeerDown{kCoordinator});
  EXPECT_EQ(worker.loop().await_mean(), Outcome::Mean);
  EXPECT_EQ(shared(), 5);
  worker.loop().end_step();
  EXPECT_TRUE(position().is_exact);
  EXPECT_EQ(position().weights, common_id(1, 1));
}

TEST_F(GradientStepperTest, AStepThatSkipsItsMeanTrainsNothing) {
  worker.loop().end_step();
  EXPECT_TRUE(position().trained.empty());
}

TEST_F(GradientStepperTest, NoStepIsShorterThanItsFloor) {
  using std::chrono::milliseconds;
  commit(1, 5);
  worker.loop().await_mean();
  worker.link().set_time(milliseconds(15));  // The update is slow only in this step.
  worker.rounds().gradient_step()->end_work();
  worker.loop().end_step();
  receive(round(2, Mode::Synchronous));
  ASSERT_EQ(next(), Action::Train);
  worker.rounds().gradient_step()->ready(0, 1);
  worker.rounds().count_overhead(milliseconds(2));
  commit(2, 5);
  worker.loop().await_mean();
  EXPECT_EQ(worker.script().after_exchange, milliseconds(15));
  worker.rounds().gradient_step()->end_work();
  worker.link().set_time(worker.rounds().step()->floor(milliseconds(40), false));
  worker.loop().end_step();
  EXPECT_EQ(worker.rounds().report().step_nanoseconds, 20'000'000U);  // It has half of the batch.
  EXPECT_EQ(worker.script().after_exchange, Duration{}) << "the wait for the floor is no work";
}

TEST_F(GradientStepperTest, StepFlagsCountForOneExchange) {
  commit(1, 5);
  worker.loop().await_mean();
  worker.rounds().gradient_step()->ready(0, 1);
  EXPECT_TRUE(sent<protocol::Bucket>().at(0).flags.needs_resend);
  EXPECT_FALSE(sent<protocol::Bucket>().at(1).flags.needs_resend);
}

}  // namespace paceline::lockstep::gradient_stepper_test
