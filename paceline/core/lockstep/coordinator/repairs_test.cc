#include "paceline/core/lockstep/coordinator/repairs.h"

#include "paceline/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::repairs_test {

using namespace testing;

using RepairsTest = PartsTest;

TEST_F(RepairsTest, TheRunFailsOnlyWhenItsLastReplicaHasDiverged) {
  Repairs repairs(run, job, recovery, rounds, scheduler);
  for (const WorkerId worker : run.roster.present()) {
    EXPECT_FALSE(run.progress.failure());
    repairs.discard_replica(worker, {Code::InvalidArgument, "not finite"});
  }
  EXPECT_TRUE(run.progress.failure());
}

}  // namespace paceline::core::lockstep::repairs_test
