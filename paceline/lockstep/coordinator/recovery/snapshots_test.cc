#include "paceline/lockstep/coordinator/recovery/snapshots.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::snapshots_test {

using namespace core::testing;

using SnapshotsTest = PartsTest;

TEST_F(SnapshotsTest, KeepsNoOlderReplicaAndNoneThatHasDiverged) {
  Snapshots snapshots(run, job.script, {});
  std::uint64_t number = 0;
  for (const auto& [step, weight] : {std::pair(5U, 1.F), {4U, 1.F}, {6U, HUGE_VALF}}) {
    snapshots.fetch(kMain);
    ASSERT_TRUE(snapshots.take(kMain, {++number, at_step(step).position}));
    snapshots.take(kMain, {number}, payload_of(std::vector(10, weight)));
    EXPECT_EQ(snapshots.replica().value().position, best);
  }
}

TEST_F(SnapshotsTest, ALargeModelsFirstCheckpointCountsTheTimeToWriteIt) {
  RunState timed{{.workers = 1, .checkpoints = {.every = std::chrono::minutes(1)}}, pool};
  protocol::Enroll large = job.script;
  large.tensors.front().shape = {100'000'000};
  const Snapshots of_small(timed, job.script, {});
  const Snapshots of_large(timed, large, {});
  timed.out.begin(std::chrono::minutes(2), outputs);
  EXPECT_TRUE(of_small.is_due(1));
  EXPECT_FALSE(of_large.is_due(1));
  timed.out.begin(std::chrono::minutes(4), outputs);
  EXPECT_TRUE(of_large.is_due(1));
}

TEST_F(SnapshotsTest, AScriptThatLingersAfterItsLastStepGetsCheckpointsAgain) {
  protocol::Enroll script = job.script;
  script.last_step = 5;
  const Snapshots snapshots(run, script, {});
  EXPECT_TRUE(snapshots.is_near_end(5));
  wait(std::chrono::minutes(1));
  EXPECT_TRUE(snapshots.is_near_end(4));
  EXPECT_FALSE(snapshots.is_near_end(5));
}

}  // namespace paceline::lockstep::snapshots_test
