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

// The worker lends its weight's gradient of 3, and a mean of 5 arrives without a commit.
struct EarlyMeanTest : WorkerFixture {
  void SetUp() override {
    receive(round(1, Mode::Synchronous));
    ASSERT_EQ(next(), Action::Train);
    step().load({&tensor, 1}, 1);
    step().ready(0, 1);
    ASSERT_EQ(step().arrived(), 3U);
    receive(protocol::Mean{{1}}, mean_of(5));
    ASSERT_EQ(step().arrived(), 0U);
    ASSERT_EQ(stored(), 5);
  }
  GradientStepper& step() { return *worker.rounds().gradient_step(); }
  float stored() {
    step().mean().store({&tensor, 1}, 1);
    return gradient;
  }

  float gradient = 3;
  TensorView tensor{.values = &gradient, .offset = 2, .count = 1};
};

TEST_F(EarlyMeanTest, ANewAttemptSendsTheOwnGradientAndVoidsTheMean) {
  receive(protocol::Reroute{1, {.attempt = 1, .workers = 2}});
  const auto& last = *std::ranges::find_if(outputs.rbegin(), outputs.rend(), [](const auto& one) {
    return std::holds_alternative<core::Send>(one);
  });
  EXPECT_EQ(floats(std::get<core::Send>(last).payload).back(), 3);
  receive(protocol::Mean{{1}, 0, 1}, mean_of(7));
  receive(protocol::Commit{{1}, 2});
  EXPECT_EQ(step().arrived(), 3U);
  EXPECT_EQ(worker.loop().await_mean(), Outcome::Mean);
  EXPECT_EQ(stored(), 7);
}

TEST_F(EarlyMeanTest, AFailedStepGetsItsOwnGradientBack) {
  input(core::PeerDown{kCoordinator});
  EXPECT_EQ(worker.loop().await_mean(), Outcome::Failed);
  step().withdraw_mean();
  EXPECT_EQ(stored(), 3);
}

TEST_F(EarlyMeanTest, ReadingBeyondTheCommitIsOverhead) {
  receive(protocol::Commit{{1}, 2});
  worker.link().set_time(std::chrono::milliseconds(4));
  step().arrived();
  worker.loop().await_mean();
  worker.loop().end_step();
  EXPECT_EQ(worker.rounds().report().overhead_nanoseconds, 4'000'000U);
}

}  // namespace paceline::lockstep::gradient_stepper_test
