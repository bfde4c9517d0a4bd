#include "paceline/lockstep/coordinator/membership/stragglers.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::stragglers_test {

using namespace core::testing;

class StragglersTest : public PartsTest {
 protected:
  Replication replication{run, job, {run, job.script, std::nullopt}};
  Stragglers stragglers{run, job, replication};
};

TEST_F(StragglersTest, WaitsAboutAsLongAsGoingOnWouldCostUnlessItNeedsTheWorker) {
  for (const WorkerId worker : run.roster.present()) measure(worker);
  job.plan.step_seconds = 0.04;
  const Wait step{
      .ready = {{kMain, 0.04}, {kSecond, 0.04}}, .awaited = {kThird}, .is_in_step = true};
  const auto milliseconds_waited = [&] {
    int waited = 0;
    for (; waited < 1000 && !stragglers.is_overdue(step); ++waited) wait(milliseconds(1));
    return waited;
  };
  EXPECT_NEAR(milliseconds_waited(), 50 + (40 + 10) * 1.5, 5);  // Jitter, a repeat and a copy.
  stragglers.begin_stall(step);
  roster.apply(kThird, MemberEvent::MarkLate);
  roster.apply(kThird, MemberEvent::Recall);
  EXPECT_EQ(milliseconds_waited(), 1000);
}

TEST_F(StragglersTest, AnUnmeasuredWorkerGetsTheTimeOfAStateTransferAfterTheCommit) {
  protocol::Enroll script = job.script;
  script.auditing.is_possible = true;
  Job large{script, run};
  large.planner_input.float32_bytes = 5e9;
  const Replication copies{run, large, {run, script, std::nullopt}};
  Stragglers timer{run, large, copies};
  const Wait report{.ready = {{kMain, 0.04}, {kSecond, 0.04}}, .awaited = {kThird}};
  const double link = run.links.of(kThird).seconds(5e9);
  ASSERT_FALSE(timer.is_overdue(report));
  wait(from_seconds(1 + 2 * link));
  EXPECT_FALSE(timer.is_overdue(report));
  wait(from_seconds(copies.copy_seconds(kThird)));
  EXPECT_TRUE(timer.is_overdue(report));
}

TEST_F(StragglersTest, OnlyAnAbortedStepCountsAsLostWork) {
  stragglers.begin_stall({.ready = {{kMain, 2}}, .awaited = {kSecond}});
  stragglers.begin_stall({.ready = {{kMain, 2}}, .awaited = {kThird}, .is_in_step = true});
  EXPECT_EQ(run.stats_of(kSecond).late.cost, seconds(0));
  EXPECT_EQ(run.stats_of(kThird).late.cost, seconds(2));
}

TEST_F(StragglersTest, ANearMissLengthensTheWaitsOnlyForAWhile) {
  for (const WorkerId worker : run.roster.present()) measure(worker);
  job.plan.step_seconds = 0.04;
  const Wait step{
      .ready = {{kMain, 0.04}, {kSecond, 0.04}}, .awaited = {kThird}, .is_in_step = true};
  const auto is_late_after = [&](Duration time) {
    stragglers.is_overdue(std::nullopt);
    stragglers.is_overdue(step);
    wait(time);
    return stragglers.is_overdue(step);
  };
  ASSERT_TRUE(is_late_after(seconds(3)));
  stragglers.begin_stall(step);
  wait(seconds(2));
  stragglers.reported(kThird);
  wait(seconds(60));
  EXPECT_FALSE(is_late_after(seconds(1)));
  run.move_to(at_step(105).position);
  EXPECT_TRUE(is_late_after(seconds(1)));
}

}  // namespace paceline::lockstep::stragglers_test
