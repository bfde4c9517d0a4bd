#include "paceline/lockstep/coordinator/recovery/state_transfers.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::state_transfers_test {

using namespace core::testing;

class StateTransfersTest : public PartsTest {
 protected:
  Snapshots snapshots{run, job.script, std::nullopt};
  MergeLog log{40};
  StateTransfers transfers{run, job, snapshots, log};
};

TEST_F(StateTransfersTest, AsksForTheBestBackupOnlyOnce) {
  transfers.take(kSecond, protocol::Backup{at_step(7).position});
  transfers.take(kThird, protocol::Backup{at_step(6).position});
  for (const WorkerId keeper : {kSecond, kThird}) {
    EXPECT_EQ(transfers.find_backup(60), keeper);
    transfers.recover(keeper);
    snapshots.forget(keeper);
  }
  EXPECT_FALSE(transfers.find_backup(60));
}

TEST_F(StateTransfersTest, TheNearestWorkerHasTheFastestLink) {
  run.machines.update({{.is_local = true}, {.workers = 3, .id = 1}});
  for (const WorkerId worker : {kMain, kThird}) run.links.slow_down(worker, 100);
  EXPECT_EQ(transfers.nearest(), kSecond);
}

}  // namespace paceline::lockstep::state_transfers_test
