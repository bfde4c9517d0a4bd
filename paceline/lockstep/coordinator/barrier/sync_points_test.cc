#include "paceline/lockstep/coordinator/barrier/sync_points.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::sync_points_test {

using namespace core::testing;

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
  set_report(kMain, at_step(7));
  EXPECT_EQ(need_at(7).kind, Kind::Time);
  roster.remove(kMain);
  EXPECT_EQ(need_at(6).kind, Kind::Restart);
  EXPECT_FALSE(points.note(need_at(7)));
  wait(run.options.timeouts.start);
  EXPECT_EQ(points.note(need_at(7)).value().kind, "main_absent");
}

TEST_F(SyncPointsTest, ALoopThatMayCountWaitsForTheSuccessorOfALostMainWorker) {
  using Kind = SyncPoints::Need::Kind;
  protocol::Enroll script = job.script;
  script.auditing.may_count = true;
  const Job counting{script, run};
  roster.remove(kMain);
  run.liveness.died({.node = worker_node(kMain), .returns = false});
  EXPECT_EQ(SyncPoints(run, job).need(best, false).kind, Kind::Nothing);
  EXPECT_EQ(SyncPoints(run, counting).need(best, false).kind, Kind::Restart);
}

}  // namespace paceline::lockstep::sync_points_test
