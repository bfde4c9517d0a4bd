#include "paceline/core/lockstep/coordinator/snapshots.h"

#include "paceline/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::snapshots_test {

using namespace testing;

using SnapshotsTest = PartsTest;

TEST_F(SnapshotsTest, KeepsNoOlderReplicaAndNoneThatHasDiverged) {
  Snapshots& snapshots = recovery.snapshots;
  std::uint64_t number = 0;
  for (const auto& [step, weight] : {std::pair(5U, 1.F), {4U, 1.F}, {6U, HUGE_VALF}}) {
    snapshots.fetch(kMain);
    ASSERT_TRUE(snapshots.take(kMain, {++number, at_step(step).position}));
    snapshots.take(kMain, {number}, payload_of(std::vector(10, weight)));
    EXPECT_EQ(snapshots.replica().value().position, lead);
  }
}

}  // namespace paceline::core::lockstep::snapshots_test
