#include "paceline/core/ps/coordinator/tuner.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::core::ps {
namespace tuner_test {

using std::chrono::seconds;

// The workers compute for 100 ms a step. wait_of gives their waiting a round, in milliseconds.
template <typename Wait>
std::uint64_t settle(std::uint64_t steps, std::uint64_t limit, Wait wait_of) {
  LocalStepTuner tuner(Time{});
  for (int second = 1; second < 50; ++second) {
    for (int merge = 0; merge < 8; ++merge) {
      tuner.observe(std::chrono::milliseconds(100 * steps),
                    std::chrono::milliseconds(wait_of(steps)));
      tuner.count_merge();
    }
    steps = tuner.propose(seconds(second), steps, limit)->local_steps;
  }
  return steps;
}

TEST(LocalStepTuner, FindsTheFewestStepsThatHideTheNetwork) {
  const auto exchange_of_2_s = [](std::uint64_t steps) {
    return 2000 - std::min(2000UL, 100 * steps);
  };
  EXPECT_EQ(settle(8, 500, exchange_of_2_s), 20U);
  EXPECT_EQ(settle(100, 500, exchange_of_2_s), 20U);
  EXPECT_EQ(settle(8, 15, exchange_of_2_s), 15U);
  EXPECT_EQ(settle(8, 500, [](std::uint64_t) { return 0; }), 2U);
}

TEST(LocalStepTuner, GoesBackIfMoreStepsDoNotHelp) {
  EXPECT_EQ(settle(8, 500, [](std::uint64_t steps) { return 20 * steps; }), 8U);
}

TEST(MaxLocalSteps, LeavesEnoughMergesInTheRunOrInAnEpoch) {
  EXPECT_EQ(max_local_steps({.budget = 60'000, .superstep = 4}), 100U);
  EXPECT_EQ(max_local_steps({.budget = 60'000, .superstep = 4, .applied = 40'000, .merges = 50}),
            50U);
  EXPECT_EQ(max_local_steps({.epoch = 600, .superstep = 4}), 10U);
}

}  // namespace tuner_test
}  // namespace paceline::core::ps
