#include "paceline/core/lockstep/coordinator/liveness.h"

#include "tests/fixtures/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::liveness_test {

using namespace testing;

using LivenessTest = PartsTest;

TEST_F(LivenessTest, CountsTheBrokenLinkOfAStragglerOnlyIfItsProcessDoesNotComeBack) {
  for (const std::uint64_t process : {1U, 1U, 2U}) {
    run.enroll(kSecond, {.process_id = process});
    run.roster.apply(kSecond, MemberEvent::Excuse);
    run.remove(kSecond, Failure{.node = worker_node(kSecond), .cause = FailureCause::Connection});
    run.liveness.tick(0);
    EXPECT_EQ(run.stats.failures.size(), process - 1);
  }
  wait(kLongestStall);
  EXPECT_TRUE(run.liveness.tick(0).empty()) << "the coordinator itself was frozen";
  EXPECT_EQ(run.stats.failures.size(), 2U);
}

}  // namespace paceline::core::lockstep::liveness_test
