#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using MetricsTest = CoordinatorTest;

// The gap right after a push, to the slowest that is in; a joiner begins where the slowest is.
TEST_F(MetricsTest, TheGreatestGapOfTheClocks) {
  options_.start_workers = 2;
  make("asp", 3, 100);
  start();
  held({{0}, 1, 0});
  held({{0}, 1, 1});
  EXPECT_EQ(stats().pushes.clock_gap_max, 2U);
  for (Step step = 0; step < 6; ++step) held({{1}, 2, step});  // 6 : 2
  EXPECT_EQ(stats().pushes.clock_gap_max, 6U) << "worker 2 is at 0";
  say(worker_node({2}), protocol::Goodbye{});
  join(2, 200);
  say(worker_node({2}), protocol::Ready{4});
  for (Step step = 6; step < 8; ++step) held({{1}, 2, step});  // 8 : 2 : 2
  EXPECT_EQ(stats().pushes.clock_gap_max, 6U);
  held({{2}, 4, 0});
  held({{1}, 2, 8});  // 9 : 3 : 2
  EXPECT_EQ(stats().pushes.clock_gap_max, 7U);
}

TEST_F(MetricsTest, DecisionsAreRecordedOnlyIfAskedFor) {
  make("asp", 1);
  EXPECT_THAT(all_of<core::Record>(start()), SizeIs(1));
  options_.recording.decisions = false;
  make("asp", 1);
  EXPECT_THAT(all_of<core::Record>(start()), IsEmpty());
}

TEST_F(MetricsTest, OpenWaitsCountWhenAsked) {
  make("bsp");
  start();
  now_ = seconds(1);
  held({{0}, 1, 0});
  EXPECT_EQ(stats().workers[0].waited, Duration{});
  EXPECT_EQ(coordinator_->stats_at(seconds(5)).workers[0].waited, seconds(4));
  now_ = seconds(6);
  held({{1}, 2, 0});
  EXPECT_EQ(stats().workers[0].waited, seconds(5));
  EXPECT_EQ(coordinator_->stats_at(seconds(9)).workers[0].waited, seconds(5));
}

TEST_F(MetricsTest, TheEndOfAnEpochIsLoggedWithItsCounts) {
  make("asp", 1, 200);  // the data set has 100 samples
  start();
  std::vector<std::string> lines;
  for (Step step = 0; step < 50; ++step) {
    for (const core::Log& line : all_of<core::Log>(held({{0}, 1, step})))
      lines.push_back(line.text);
  }
  EXPECT_THAT(lines, Contains(HasSubstr("epoch 1 is over: 100 samples trained once, 0 again")));
}

TEST_F(MetricsTest, AWorkerThatIsGoneIsOutOfTheMetrics) {
  make("asp");
  start();
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .loss = 1});
  say(worker_node({1}), protocol::Progress{.incarnation = 2, .loss = 5});
  EXPECT_DOUBLE_EQ(stats().train_loss, 3);
  step(core::PeerDown{worker_node({1}), "reset"});
  EXPECT_EQ(stats().workers[1].state, core::WorkerStats::State::Out);
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .step = 1, .loss = 1});
  EXPECT_DOUBLE_EQ(stats().train_loss, 1);
}

}  // namespace paceline::parameter_server::coordinator_test
