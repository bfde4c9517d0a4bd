#include "paceline/core/lockstep/coordinator/sync_points.h"

#include "paceline/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::sync_points_test {

using namespace testing;

using SyncPointsTest = PartsTest;

TEST_F(SyncPointsTest, TheMainScriptGetsTheReplicaAndTimeWhereItValidates) {
  using Kind = SyncPoints::Need::Kind;
  SyncPoints points(run, job);
  const auto need_at = [&](std::uint64_t step) {
    return points.need(at_step(step).position, false);
  };
  points.take({.sync_step = 7});
  EXPECT_EQ(need_at(6).kind, Kind::Nothing);
  EXPECT_EQ(need_at(7).kind, Kind::Replica);
  run.roster.take(kMain, at_step(7));
  EXPECT_EQ(need_at(7).kind, Kind::Time);
  run.remove(kMain, std::nullopt);
  points.note(need_at(7));
  EXPECT_TRUE(run.stats.split->unchecked.empty());
  wait(run.options.timeouts.start);
  points.note(need_at(7));
  EXPECT_EQ(run.stats.split->unchecked.at(0).kind, "main_absent");
}

}  // namespace paceline::core::lockstep::sync_points_test
