#include "paceline/parameter_server/server/update_timer.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server::update_timer_test {

using std::chrono::milliseconds;

class UpdateTimerTest : public ::testing::Test {
 protected:
  // Carries out a decision. Returns the usual milliseconds of an update afterwards.
  std::uint64_t decide(std::size_t updates, Duration takes,
                       const core::Input& next = core::TimerFired{core::TimerId::Update}) {
    out_.begin(now_, outputs_);
    timer_.start({.updates = std::vector<protocol::Update>(updates)}, out_);
    now_ += takes;
    timer_.stop(now_, next);
    return timer_.usual_nanoseconds() / 1'000'000;
  }

  UpdateTimer timer_;
  core::Outbox out_;
  core::Outputs outputs_;
  Time now_{};
};

TEST_F(UpdateTimerTest, NeitherTheFirstUpdateNorAStallCounts) {
  EXPECT_EQ(decide(1, milliseconds(900)), 0U);
  EXPECT_EQ(decide(3, milliseconds(60)), 20U);
  EXPECT_EQ(decide(1, milliseconds(700)), 20U);
  EXPECT_EQ(decide(0, milliseconds(1)), 20U);
  EXPECT_EQ(outputs_.size(), 3U) << "a timer for each decision with updates";
}

TEST_F(UpdateTimerTest, AnUpdateThatLooksLikeAFreezeCountsInFull) {
  decide(1, milliseconds(300), core::Resumed{milliseconds(500)});
  EXPECT_EQ(decide(1, milliseconds(300), core::Resumed{milliseconds(500)}), 800U);
}

}  // namespace paceline::parameter_server::update_timer_test
