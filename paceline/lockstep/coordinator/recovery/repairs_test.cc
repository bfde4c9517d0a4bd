#include "paceline/lockstep/coordinator/recovery/repairs.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::repairs_test {

using namespace core::testing;

class RepairsTest : public PartsTest {
 protected:
  Replication replication{run, job, {run, job.script, std::nullopt}};
  Membership members{run, replication};
  Repairs repairs{run, job, replication, members};
};

TEST_F(RepairsTest, TheRunFailsOnlyWhenItsLastReplicaHasDiverged) {
  for (const WorkerId worker : run.roster.present()) {
    EXPECT_FALSE(run.progress.failure());
    repairs.discard_replica(worker, {Code::InvalidArgument, "not finite"});
  }
  EXPECT_TRUE(run.progress.failure());
}

TEST_F(RepairsTest, UnequalGradientsKeepTheStepsWholeUnlessAnAuditExplainsThem) {
  ClosedRound closed{.parts = job.plan.shares, .reference = kMain};
  closed.comparison.has_unequal_norms = closed.comparison.has_own_gradients = true;
  EXPECT_TRUE(repairs.take(closed, true).audit_ruling);
  EXPECT_TRUE(run.stats.lockstep->differences.empty());
  EXPECT_EQ(run.roster.at(kMain).health, Health::Healthy);
  EXPECT_EQ(run.roster.at(kSecond).health, Health::Drifted);
  EXPECT_EQ(repairs.take(closed, false).rule.value().number, 12U);
  EXPECT_EQ(run.stats.lockstep->differences.at(0).kind, "own_gradients");
}

}  // namespace paceline::lockstep::repairs_test
