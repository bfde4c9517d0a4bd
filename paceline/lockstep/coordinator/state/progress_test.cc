#include "paceline/lockstep/coordinator/state/progress.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::progress_test {

using namespace core::testing;

using ProgressTest = PartsTest;

TEST_F(ProgressTest, ANewPhaseKeepsTheLimitsOfPartsButNeedsANewCheck) {
  run.progress.set_rule({4, protocol::AuditResult::Mean});
  run.progress.begin_phase(5, 12);
  EXPECT_EQ(Progress(run.metrics, {}).rule(), (protocol::PartRule{4}));
  run.progress.begin_phase(5, 6);
  EXPECT_EQ(run.progress.rule(), protocol::PartRule{});
}

}  // namespace paceline::lockstep::progress_test
