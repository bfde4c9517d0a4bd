#include "paceline/lockstep/coordinator/startup.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::startup_test {

using namespace core::testing;

using StartupTest = PartsTest;

TEST_F(StartupTest, EndsAfterItsTimeout) {
  Startup startup(run);
  startup.begin();
  wait(run.options.timeouts.start - seconds(1));
  EXPECT_FALSE(startup.advance(false, false));
  wait(seconds(1));
  EXPECT_TRUE(startup.advance(false, false));
}

}  // namespace paceline::lockstep::startup_test
