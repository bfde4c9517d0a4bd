#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

TEST_F(CoordinatorTest, NewDecisionsDoNotPutOffTheRepetitionOfALostOne) {
  make("asp");
  start();
  held({{0}, 1, 0});
  say(server_node(0), protocol::Decided{coordinator_->decisions(), 0});
  now_ += milliseconds(800);
  held({{0}, 1, 1});
  say(server_node(0), protocol::Decided{coordinator_->decisions(), 0});
  now_ += milliseconds(800);
  EXPECT_THAT(receivers<protocol::Decide>(step(core::TimerFired{core::TimerId::Tick})),
              ::testing::AllOf(SizeIs(::testing::Ge(2)), ::testing::Each(server_node(1))));
}

TEST_F(CoordinatorTest, RepeatsADecisionUntilItIsDone) {
  make("asp");
  start();
  held({{0}, 1, 0});
  const std::uint64_t number = coordinator_->decisions();
  say(server_node(0), protocol::Decided{number, 0});
  now_ += seconds(2);
  EXPECT_THAT(receivers<protocol::Decide>(step(core::TimerFired{core::TimerId::Tick})),
              ::testing::Each(server_node(1)));
  say(server_node(1), protocol::Decided{number, 3});
  now_ += seconds(2);
  EXPECT_THAT(sent<protocol::Decide>(step(core::TimerFired{core::TimerId::Tick})), IsEmpty());
  EXPECT_EQ(stats().pushes.repeated, 3U);
}

TEST_F(CoordinatorTest, AServerThatComesBackEmptyEndsTheRun) {
  make("asp");
  start();
  EXPECT_EQ(stop_of(say(server_node(1), protocol::Register{99, "s"}))->exit_code, ExitCode::Failed);
}

TEST_F(CoordinatorTest, OnlyServersReportPushesAndOnlyTheAgentIsBelieved) {
  make("asp");
  start();
  const PushId push{{0}, 1, 0};
  say(worker_node({0}), protocol::Held{push, 2});
  say(worker_node({1}), protocol::Held{push, 2});
  EXPECT_EQ(stats().version, 0U);
  EXPECT_THAT(say(worker_node({0}), protocol::Finish{}), IsEmpty());
}

}  // namespace paceline::parameter_server::coordinator_test
