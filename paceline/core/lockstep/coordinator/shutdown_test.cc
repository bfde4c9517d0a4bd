#include "paceline/core/lockstep/coordinator/shutdown.h"

#include "paceline/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::shutdown_test {

using namespace testing;

using ShutdownTest = PartsTest;

TEST_F(ShutdownTest, ARunThatSavesAnOldReplicaHasFailed) {
  Training training(run, job.script,
                    Replica{at_step(3).position, payload_of(std::vector<float>(10))});
  Shutdown shutdown(run, {ExitCode::Ok, "the script has ended"});
  EXPECT_FALSE(shutdown.advance(training));
  wait(2 * run.options.timeouts.save);  // Nobody answers the fetch.
  shutdown.advance(training);
  EXPECT_EQ(all_of<Save>(outputs).at(0).when, Save::When::Stopped);
  EXPECT_EQ(shutdown.reason().exit_code, ExitCode::Failed);
}

}  // namespace paceline::core::lockstep::shutdown_test
