#include "paceline/lockstep/coordinator/phases.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::phases_test {

using namespace core::testing;

using PhasesTest = PartsTest;

TEST_F(PhasesTest, OnlyTheMainScriptLeadsTheRunIntoANewPhase) {
  Phases phases(run);
  for (const WorkerId worker : {kThird, kMain}) {
    EXPECT_FALSE(phases.first_in_next());
    roster.remove(worker);
    EXPECT_TRUE(phases.keeps_out(worker, {.phase = {.growth = 1, .step = 5}}, 0));
  }
  EXPECT_EQ(phases.first_in_next(), kMain);
}

}  // namespace paceline::lockstep::phases_test
