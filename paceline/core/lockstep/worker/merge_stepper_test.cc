#include "paceline/core/lockstep/worker/worker_test.h"

namespace paceline::core::lockstep::merge_stepper_test {

// The base is 10, and the worker has pushed a change of 1.
struct MergeStepperTest : WorkerFixture {
  void SetUp() override {
    receive(round(1, Mode::Local));
    give(Action::ReadModel, 10);
    ASSERT_EQ(next(), Action::Train);
    worker.loop().end_step();
    give(Action::ReadChange, 11);
  }
  void give(Action action, float weight) {
    ASSERT_EQ(next(), action);
    shared() = weight;
    worker.loop().done();
  }
};

TEST_F(MergeStepperTest, AScriptThatTrainsOnGetsTheMeanWithoutItsOwnChange) {
  receive(round(2, Mode::Local));
  ASSERT_EQ(next(), Action::Train);
  worker.loop().end_step();
  EXPECT_EQ(next(), Action::Wait);  // One merge travels at most.
  commit(1, 4);
  EXPECT_EQ(worker.script().base()[0], 14);
  ASSERT_EQ(next(), Action::CorrectModel);
  EXPECT_EQ(shared(), 3);
}

TEST_F(MergeStepperTest, AScriptThatWaitsGetsTheBaseEvenAfterAnAbandon) {
  commit(1, 4);
  receive(protocol::Abandon{1});
  give(Action::ReadModel, 11);
  ASSERT_EQ(next(), Action::WriteModel);
  EXPECT_EQ(shared(), 14);
  worker.loop().done();
  EXPECT_EQ(position().weights, common_id(1, 1));
}

}  // namespace paceline::core::lockstep::merge_stepper_test
