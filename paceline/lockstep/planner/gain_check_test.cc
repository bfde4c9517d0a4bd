#include "paceline/lockstep/planner/gain_check.h"

#include <vector>

#include <gtest/gtest.h>

namespace paceline::lockstep::gain_check_test {

// A run whose cost model always wants to share. A step alone takes 1 s.
struct Gain : ::testing::Test {
  // Returns the seconds of `steps` steps.
  double train(int steps, double shared) {
    const Time began = now;
    for (int step = 0; step < steps; ++step) {
      const bool shared_before = std::exchange(shares, check.allows_sharing(now));
      if (shares != shared_before) check.restart(now, 0);
      if (shared_before && !shares) check.stop_sharing(now, 0);
      if (shares && !shared_before) tries.push_back(to_seconds(now));
      const bool is_whole = !shares || check.take_whole_step();
      now += from_seconds(is_whole ? 1 : shared);
      if (is_whole) alone = {1, 1};
      if (shares) check.record(now, is_whole ? 1 : shared, !is_whole, alone);
      whole_steps += is_whole ? 1 : 0;
    }
    return to_seconds(now - began);
  }

  GainCheck check;
  GainCheck::Alone alone{1, 1};
  Time now{};
  bool shares = false;
  int whole_steps = 0;
  std::vector<double> tries;  // Seconds at which the run has begun to share.
};

TEST_F(Gain, AClearGainIsNeverTimed) {
  train(10'000, 0.8);
  EXPECT_EQ(whole_steps, 0);
}

TEST_F(Gain, ASmallGainStaysAndItsTimingsGetRarer) {
  train(10'000, 0.95);
  EXPECT_EQ(tries.size(), 1U);
  EXPECT_GT(whole_steps, 3);
  EXPECT_LT(whole_steps, 40);
}

TEST_F(Gain, ATimingWaitsUntilTheExchangesOfItsWholeStepsHardlyMatter) {
  alone.exchange = 0.5;
  train(90, 0.9);
  EXPECT_EQ(whole_steps, 0) << "three whole steps would lose 1.8 s of 81 s";
  train(20, 0.9);
  EXPECT_EQ(whole_steps, 3);
}

TEST_F(Gain, SlowerSharingEndsAndIsTriedAgainAfterPausesThatDouble) {
  EXPECT_LT(train(10'000, 1.3), 1.01 * 10'000);
  ASSERT_GE(tries.size(), 3U);
  for (std::size_t i = 2; i < tries.size(); ++i)
    EXPECT_GT(tries[i] - tries[i - 1], 1.9 * (tries[i - 1] - tries[i - 2]));
  EXPECT_NEAR(check.timed().value().shared, 1.3, 1e-9);
  train(40'000, 0.5);
  EXPECT_TRUE(shares);
  EXPECT_FALSE(check.timed());
}

TEST_F(Gain, SlowFirstStepsDoNotEndTheSharing) {
  train(3, 20);
  train(100, 0.5);
  EXPECT_EQ(whole_steps, 3);
}

TEST_F(Gain, ANewWorkerEndsThePause) {
  train(100, 1.3);
  ASSERT_FALSE(shares);
  check.forget_losses();
  EXPECT_TRUE(check.allows_sharing(now));
  EXPECT_FALSE(check.timed());
}

TEST_F(Gain, AnEstimateThatIsFarTooHighIsTimedInTheEnd) {
  alone = {.estimated = 3};
  train(200, 1.2);
  EXPECT_EQ(whole_steps, 0) << "by the estimate, whole steps would cost much";
  train(100, 1.2);
  EXPECT_FALSE(shares);
}

TEST_F(Gain, OnlyASecondLosingTryOfTheCostModelPausesTheSharing) {
  check.begin_together();
  for (const bool is_first : {true, false}) {
    check.record(now, 5, false, alone);
    check.stop_sharing(now, 0);
    EXPECT_EQ(check.allows_sharing(now + std::chrono::seconds(199)), is_first);
  }
  EXPECT_TRUE(check.allows_sharing(now + std::chrono::seconds(200)));
}

TEST_F(Gain, ASecondTryWaitsUntilItsStateTransferHardlyMatters) {
  check.begin_together();
  check.record(now, 5, false, alone);
  check.stop_sharing(now, 6);
  EXPECT_FALSE(check.allows_sharing(now + std::chrono::seconds(299)));
  EXPECT_TRUE(check.allows_sharing(now + std::chrono::seconds(300)));
}

}  // namespace paceline::lockstep::gain_check_test
