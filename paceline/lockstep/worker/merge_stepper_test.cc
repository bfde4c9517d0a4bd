#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::merge_stepper_test {

using Task = MergeTask::Kind;

// The worker has pushed a change of 1.
struct MergeStepperTest : WorkerFixture {
  void SetUp() override {
    receive(round(1, Mode::Local));
    carry_out(Task::Adopt);
    ASSERT_EQ(next(), Action::Train);
    worker.loop().end_step();
    carry_out(Task::Merge);
    ASSERT_EQ(next(), Action::Wait);
  }
  // Returns how far the weight moves.
  float carry_out(Task kind) {
    if (next() != Action::Merge) return NAN;
    const MergeTask& task = worker.script().merger.task();
    EXPECT_EQ(task.kind, kind);
    float value = 1;
    const auto bytes = std::as_writable_bytes(std::span(&value, 1));
    if (task.out) task.out->write(bytes);
    float move = 0;
    for (const auto& [delta, to_base, to_weights] : task.terms) {
      DeltaReader(*delta, worker.script().layout).read(bytes);
      move += (to_base + to_weights) * value;
    }
    worker.loop().end_task(0);
    return move;
  }
};

TEST_F(MergeStepperTest, OnePassBringsTheMeanWithoutTheOwnChangeAndMakesTheNextMessage) {
  receive(round(2, Mode::Local));
  ASSERT_EQ(next(), Action::Train);
  worker.loop().end_step();
  EXPECT_EQ(next(), Action::Wait);  // One merge is in flight at most.
  commit(1, 4);
  EXPECT_EQ(carry_out(Task::Merge), 3);
  EXPECT_EQ(next(), Action::Wait);
  EXPECT_EQ(sent<protocol::Bucket>().size(), 2U);
}

TEST_F(MergeStepperTest, AScriptThatWaitsGetsTheBaseEvenAfterAnAbandon) {
  commit(1, 4);
  receive(protocol::Abandon{1});
  EXPECT_EQ(carry_out(Task::Merge), 3);
  EXPECT_EQ(carry_out(Task::LoadBase), 0);
  EXPECT_EQ(position().weights, common_id(1, 1));
}

}  // namespace paceline::lockstep::merge_stepper_test
