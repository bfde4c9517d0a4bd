#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using CheckpointerTest = CoordinatorTest;

// The state is that after the update; meanwhile the run goes on.
TEST_F(CheckpointerTest, ACheckpointIsTakenWhileTrainingGoesOn) {
  options_.checkpoints.every_samples = 4;
  make("asp", 2, 100);
  start();
  EXPECT_THAT(held({{0}, 1, 0}), Not(IsEmpty()));
  const auto decided = sent<protocol::Decide>(held({{1}, 2, 0}));
  EXPECT_THAT(decided.at(0).recipients, Contains(protocol::Recipient{kCoordinator, 0, 1}));
  held({{0}, 1, 1});
  held({{1}, 2, 1});
  give(0, 2);
  const auto saved = all_of<core::Save>(give(1, 2));
  ASSERT_THAT(saved, SizeIs(1));
  const core::Checkpoint& checkpoint = saved[0].checkpoint;
  EXPECT_EQ(saved[0].when, core::Save::When::Running);
  EXPECT_EQ(checkpoint.samples, 4U);
  EXPECT_THAT(checkpoint.settled, ElementsAre(protocol::Range{0, 4}));
  EXPECT_EQ(stats().samples.applied, 8U);
  EXPECT_THAT(sent<protocol::Decide>(held({{0}, 1, 2})).at(0).recipients, SizeIs(1))
      << "not another one while that is written";
  step(core::Saved{});
  EXPECT_EQ(stats().checkpoints.written, 1U);
  EXPECT_THAT(sent<protocol::Decide>(held({{1}, 2, 2})).at(0).recipients, SizeIs(2));
}

class DoublingTest : public CoordinatorTest {
 protected:
  // Each update takes a second. Returns the versions of the checkpoints.
  std::vector<Version> checkpoints_of(Version updates, Duration writing) {
    make("asp", 1, 1000);
    start();
    std::vector<Version> saved;
    for (Version version = 1; version <= updates; ++version) {
      now_ += std::chrono::seconds(1);
      const auto decided = sent<protocol::Decide>(held({{0}, 1, version - 1}));
      if (decided.at(0).recipients.size() == 1) continue;
      saved.push_back(version);
      give(0, version, saved.size());
      give(1, version, saved.size());
      now_ += writing;
      step(core::Saved{});
    }
    return saved;
  }
};

TEST_F(DoublingTest, IntervalsDoubleUntilTheyReachTheUsualOne) {
  options_.checkpoints.every = std::chrono::seconds(10);
  EXPECT_THAT(checkpoints_of(40, {}), ElementsAre(1, 2, 4, 8, 16, 26, 36));
}

TEST_F(DoublingTest, EarlyCheckpointsTakeATwentiethOfTheTimeAtMost) {
  options_.checkpoints.every = std::chrono::minutes(1);
  EXPECT_THAT(checkpoints_of(30, std::chrono::milliseconds(250)), ElementsAre(1, 6, 12, 24));
}

TEST_F(DoublingTest, NoneComesIfTheIntervalIsOff) { EXPECT_THAT(checkpoints_of(5, {}), IsEmpty()); }

// The estimate for 5 million weights is 0.48 s.
TEST_F(CheckpointerTest, TheFirstCheckpointOfALargeModelWaitsForTwentyTimesItsEstimatedCost) {
  options_.checkpoints.every = std::chrono::minutes(1);
  make("asp", 1, 100);
  servers_in();
  step_in(worker_node({0}), joining(100, 1, 5'000'000));
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  say(worker_node({0}), protocol::Ready{1});
  for (Step step = 0; step < 10; ++step) {
    now_ += std::chrono::seconds(1);
    const auto decided = sent<protocol::Decide>(held({{0}, 1, step}));
    EXPECT_THAT(decided.at(0).recipients, SizeIs(step < 9 ? 1 : 2)) << step;
  }
}

TEST_F(CheckpointerTest, TheWriterChecksTheWeightsAndADivergenceEndsTheRun) {
  make("asp", 1, 100);
  start();
  step(core::SaveNow{});
  const auto saves = all_of<core::Save>(give_the_model(0));
  ASSERT_THAT(saves, SizeIs(1));
  EXPECT_TRUE(saves[0].needs_check);
  const auto stops = all_of<core::Stop>(step(core::Saved{.problem = "NaN", .has_diverged = true}));
  ASSERT_THAT(stops, SizeIs(1));
  EXPECT_EQ(stops[0].exit_code, ExitCode::Failed);
  EXPECT_EQ(stops[0].why, "NaN. Lower the learning rate");
}

// The writer would read behind the end of the shorter shard.
TEST_F(CheckpointerTest, ShardsWithUnequalOptimizerStatesAreNoCheckpoint) {
  make("asp", 1, 100);
  start();
  step(core::SaveNow{});
  step(from(server_node(0), protocol::ShardState{1, 0}, payload_of(std::vector<float>(10))));
  EXPECT_THAT(all_of<core::Save>(give(1, 0)), IsEmpty());
}

TEST_F(CheckpointerTest, TrainingGoesOnIfACheckpointCannotBeWritten) {
  options_.checkpoints.every_samples = 2;
  make("asp", 1, 100);
  start();
  held({{0}, 1, 0});
  ASSERT_THAT(all_of<core::Save>(give_the_model(1)), SizeIs(1));
  step(core::Saved{"no space"});
  EXPECT_EQ(stats().checkpoints.written, 0U);
  EXPECT_EQ(stats().checkpoints.problem, "no space");
  EXPECT_THAT(sent<protocol::Decide>(held({{0}, 1, 1})).at(0).recipients, SizeIs(2))
      << "the next one";
  EXPECT_EQ(stats().checkpoints.problem, "");
}

TEST_F(CheckpointerTest, ACheckpointIsTakenAtOnceIfSomebodyWaitsForIt) {
  make("asp", 1, 100);
  start();
  const auto decided = sent<protocol::Decide>(step(core::SaveNow{}));
  ASSERT_THAT(decided, SizeIs(2));
  EXPECT_THAT(decided[0].recipients, ElementsAre(protocol::Recipient{kCoordinator, 0, 1}));
  EXPECT_THAT(step(core::SaveNow{}), IsEmpty()) << "it is on its way";
}

}  // namespace paceline::parameter_server::coordinator_test
