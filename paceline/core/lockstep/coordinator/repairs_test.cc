#include "paceline/core/lockstep/coordinator/repairs.h"

#include "tests/fixtures/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::repairs_test {

using namespace testing;

class RepairsTest : public PartsTest {
 protected:
  Replication replication{run, job, {run, job.script, std::nullopt}};
  Rounds rounds{run, job, replication};
  Stragglers stragglers{run, job, replication};
  Scheduler scheduler{run, job, replication, rounds, stragglers};
};

TEST_F(RepairsTest, TheRunFailsOnlyWhenItsLastReplicaHasDiverged) {
  Repairs repairs(run, job, replication, rounds, scheduler);
  for (const WorkerId worker : run.roster.present()) {
    EXPECT_FALSE(run.progress.failure());
    repairs.discard_replica(worker, {Code::InvalidArgument, "not finite"});
  }
  EXPECT_TRUE(run.progress.failure());
}

}  // namespace paceline::core::lockstep::repairs_test
