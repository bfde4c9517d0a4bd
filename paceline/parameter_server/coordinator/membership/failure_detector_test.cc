#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using FailureDetectorTest = CoordinatorTest;

TEST_F(FailureDetectorTest, ASilentWorkerIsNamedWithinThreeSecondsAndStaysIfItWasOnlySlow) {
  make("asp");
  start();
  std::vector<Time> named;
  while ((now_ += milliseconds(250)) < seconds(10)) {
    for (const NodeId node : {server_node(0), server_node(1), worker_node({0})})
      say(node, protocol::Pong{});
    for (const core::Log& line : all_of<core::Log>(step(core::TimerFired{core::TimerId::Tick}))) {
      if (line.text.starts_with("worker 1 has been silent")) named.push_back(now_);
    }
  }
  EXPECT_THAT(named, ElementsAre(seconds(3)));
  held({{1}, 2, 0});
  EXPECT_EQ(stats().pushes.applied, 1U);
}

TEST_F(FailureDetectorTest, AServerThatIsGoneIsNamedAfterItsGrace) {
  make("asp");
  start();
  step(core::PeerDown{server_node(1), "reset"});
  std::optional<core::Stop> stop;
  while (!stop && now_ < seconds(100)) {
    now_ += milliseconds(250);
    for (const NodeId node : {server_node(0), worker_node({0}), worker_node({1})}) {
      say(node, protocol::Pong{});
    }
    stop = stop_of(step(core::TimerFired{core::TimerId::Tick}));
  }
  ASSERT_TRUE(stop.has_value());
  EXPECT_EQ(stop->exit_code, ExitCode::Failed);
  EXPECT_THAT(stop->why, HasSubstr("server 1"));
  EXPECT_NEAR(to_seconds(now_), to_seconds(options_.timeouts.server), 0.6);
}

TEST_F(FailureDetectorTest, AWorkerThatCannotReadWhatItIsSentEndsTheRunTheSecondTime) {
  make("asp");
  start();
  const core::PeerDown down{worker_node({1}), "a message that is too long", true};
  EXPECT_EQ(stats().phase, core::Phase::Training);
  step(down);
  EXPECT_EQ(stats().phase, core::Phase::Training);
  join(1, 101, 2);
  say(worker_node({1}), protocol::Ready{3});
  step(down);
  EXPECT_EQ(stats().phase, core::Phase::Finishing);
}

}  // namespace paceline::parameter_server::coordinator_test
