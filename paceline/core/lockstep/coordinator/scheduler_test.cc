#include "paceline/core/lockstep/coordinator/scheduler.h"

#include "paceline/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::scheduler_test {

using namespace testing;

using SchedulerTest = PartsTest;

TEST_F(SchedulerTest, ANewRuleForPartsEndsTheRoundsAndShapesTheNextPlan) {
  for (const WorkerId worker : run.roster.present()) measure(worker);
  job.plan.mode = protocol::Mode::Local;
  scheduler.begin_rounds(lead, 10);
  ASSERT_TRUE(rounds.has_room());
  scheduler.take(kSecond, {.effect = protocol::Finding::Effect::Multiple, .number = 6});
  EXPECT_FALSE(rounds.has_room());
  rounds.cancel();
  for (const WorkerId worker : run.roster.present()) run.roster.take(worker, at_step(5, 1));
  const Plan plan = scheduler.propose({lead, kMain}).value().plan.value();
  for (const auto& [worker, share] : plan.shares) EXPECT_EQ(share, 6U);
}

}  // namespace paceline::core::lockstep::scheduler_test
