#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::worker_link_test {

using WorkerLinkTest = WorkerFixture;

TEST_F(WorkerLinkTest, ANewPhaseKeepsFindingsAndTheWishToLeaveButNoOldMessage) {
  worker.link().add_finding({protocol::Finding::Effect::Waits});
  worker.link().add_finding({protocol::Finding::Effect::Sliced});
  input(core::StopRequested{.why = "drained", .drains = true});
  outputs.clear();
  script.phase.growth = 1;
  worker.begin_phase(script);
  EXPECT_EQ(sent<protocol::Finding>().size(), 1U);
  EXPECT_EQ(sent<protocol::Goodbye>().size(), 1U);
  receive(round(1, Mode::Alone));
  EXPECT_EQ(next(), Action::Wait);
  receive(protocol::Ready{});
  receive(protocol::Goodbye{});
  ASSERT_EQ(next(), Action::Over);
  EXPECT_EQ(worker.link().ending()->why, "drained");
}

}  // namespace paceline::lockstep::worker_link_test
