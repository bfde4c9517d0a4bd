#include "paceline/parameter_server/coordinator/step_costs.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server::step_costs_test {

// The first worker needs a second for a whole batch, of which 40% are fixed.
class StepCostsTest : public ::testing::Test {
 protected:
  StepCostsTest() { stats_.workers.resize(2); }

  void step(double share, double slowdown = 1) {
    const PushId push{{0}, 1, next_step_++};
    const double pass = slowdown * (0.4 + 0.6 * share);
    costs_.released(push, Time{});
    costs_.reported(push, from_seconds(pass), 1);
    costs_.pushed(push, share, from_seconds(pass + 0.05));
  }
  // The first pass warms up.
  void measure() {
    step(0.5, 20);
    for (const double share : {0.5, 0.5, 0.25, 0.5, 0.5, 0.5}) step(share);
  }
  Pace pace_of(WorkerId worker) const {
    return costs_.paces_of(std::vector<WorkerId>{{0}, {1}}).at(worker);
  }

  core::RunStats stats_;
  StepCosts costs_{stats_};
  Step next_step_ = 0;
};

TEST_F(StepCostsTest, TheTimeOfAWholeBatchCountsTheFixedCostOnce) {
  measure();
  EXPECT_NEAR(stats_.workers[0].cost.fixed.value_or(0), 0.4, 1e-6);
  EXPECT_NEAR(stats_.workers[0].cost.batch, 1, 1e-6);
  EXPECT_NEAR(pace_of({0}).seconds(0.5), 0.75, 1e-6);
  EXPECT_NEAR(pace_of({1}).seconds(0.5), 0.75, 1e-6) << "a new worker counts as an average one";
}

TEST_F(StepCostsTest, ThePaceFollowsAClearChangeAtOnceButNotAStall) {
  measure();
  for (const auto& [slowdown, whole_pass] : {std::pair{1.2, 1.0}, {3, 3}, {100, 4}, {1, 1}}) {
    step(0.5, slowdown);
    EXPECT_NEAR(pace_of({0}).whole_pass, whole_pass, 1e-6) << slowdown;
  }
}

TEST_F(StepCostsTest, TheFirstPassOfASizeGivesTheCostOfThatSizeAndNotThePace) {
  measure();
  EXPECT_EQ(costs_.resize_cost().measurements(), 1U);
  EXPECT_EQ(costs_.resize_cost().seconds(), 0);
  for (const double share : {0.125, 0.375}) step(share, 10);
  EXPECT_NEAR(pace_of({0}).whole_pass, 1, 1e-6);
  EXPECT_NEAR(costs_.resize_cost().seconds(), 4.75 - 0.7, 1e-6);
}

TEST_F(StepCostsTest, SizesAreFreeAgainAfterACompilationForDynamicShapes) {
  for (const double share : {0.5, 0.5}) step(share);
  step(0.25, 100);
  EXPECT_GT(costs_.resize_cost().seconds(), 50);
  step(0.75);
  EXPECT_EQ(costs_.resize_cost().seconds(), 0);
}

TEST_F(StepCostsTest, ACancelledPassMayHavePaidForTheSizeOfTheNextOne) {
  for (const double share : {0.5, 0.5}) step(share);
  costs_.released({{0}, 1, next_step_++}, Time{});
  step(0.25);
  EXPECT_EQ(costs_.resize_cost().measurements(), 0U);
}

}  // namespace paceline::parameter_server::step_costs_test
