#include "paceline/lockstep/coordinator/membership/liveness.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::liveness_test {

using namespace core::testing;

using LivenessTest = PartsTest;

TEST_F(LivenessTest, CountsTheBrokenLinkOfAStragglerOnlyIfItsProcessDoesNotComeBack) {
  for (const std::uint64_t process : {1U, 1U, 2U}) {
    enroll(kSecond, {.process_id = process});
    roster.apply(kSecond, MemberEvent::MarkLate);
    run.liveness.remove(kSecond, core::Failure{.node = worker_node(kSecond),
                                               .cause = core::FailureCause::Connection});
    roster.remove(kSecond);
    run.liveness.tick(0);
    EXPECT_EQ(run.stats.failures.size(), process - 1);
  }
  wait(kMaxStall);
  EXPECT_EQ(run.liveness.tick(0), roster.present()) << "the other workers were silent too";
  EXPECT_EQ(run.stats.failures.size(), 2U);
}

}  // namespace paceline::lockstep::liveness_test
