#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using FailureLogTest = CoordinatorTest;

TEST_F(FailureLogTest, ABrokenLinkAndTheDeathBehindItAreOneFailureTheNextOneAnother) {
  make("asp");
  start();
  const NodeId one = worker_node({1});
  step(core::PeerDown{one, "reset"});
  step(core::ProcessDied{.node = one, .signal = 9, .cause = "killed"});
  ASSERT_THAT(stats().failures, SizeIs(1));
  EXPECT_EQ(stats().failures[0].signal, 9);
  EXPECT_EQ(stats().failures[0].text, "killed (reset)");
  join(1, 200);
  step(core::ProcessDied{.node = one, .exit_code = 3, .cause = "no data"});
  step(core::PeerDown{one, "reset"});
  ASSERT_THAT(stats().failures, SizeIs(2));
  EXPECT_EQ(stats().failures[1].exit_code, 3);
}

TEST_F(FailureLogTest, ExitCodesOfWorkersComeThrough) {
  for (const int code : {3, 5, 1}) {
    make("asp", 1);
    start();
    step(core::ProcessDied{.node = worker_node({0}), .exit_code = code, .cause = "x"});
    const core::Outputs end = give_the_model(0);
    EXPECT_EQ(to_int(stop_of(end)->exit_code), code == 1 ? 4 : code);
    EXPECT_THAT(stop_of(end)->why, HasSubstr("worker 0: x"));
  }
}

}  // namespace paceline::parameter_server::coordinator_test
