#include "paceline/lockstep/planner/time_budget.h"

#include <gtest/gtest.h>

namespace paceline::core::lockstep::time_budget_test {

// A step takes 1 s alone, and a plan expects to save half of that.
struct Budget : ::testing::Test {
  Budget() { budget.look_ahead(1, 0); }
  bool allows(const TimeBudget::Request& request) const { return !budget.refusal(request); }
  // Returns the number of steps that the budget has allowed.
  int share(int steps, double seconds) {
    int made = 0;
    for (; made < steps && allows({.gain = 0.5}); ++made) budget.record({seconds, 1, 1, 0.5});
    return made;
  }

  TimeBudget budget;
};

TEST_F(Budget, OnlyARunOfKnownLengthBorrowsForATransfer) {
  EXPECT_TRUE(allows({.cost = 1, .gain = 0.5}));
  EXPECT_EQ(budget.refusal({.cost = 3, .gain = 0.5}), Refusal::NoCredit);
  budget.look_ahead(1, 100);
  EXPECT_TRUE(allows({.cost = 10, .gain = 0.5}));
  EXPECT_FALSE(allows({.cost = 10, .gain = 0.15}));
}

TEST_F(Budget, AfterAFailedTryOnlyAClearGainGetsALoan) {
  budget.look_ahead(1, 200);
  budget.record({.elapsed = 8, .alone = 4, .steps = 4});
  EXPECT_FALSE(allows({.cost = 3, .gain = 0.28}));
  EXPECT_TRUE(allows({.cost = 3, .gain = 0.5}));
}

TEST_F(Budget, TheFirstSharedStepsPayForTheLastAudit) {
  EXPECT_TRUE(allows({.cost = 2, .reserve = 2, .gain = 0.3}));
  EXPECT_FALSE(allows({.cost = 2, .reserve = 2, .gain = 0.1}));
}

TEST_F(Budget, AFurtherWorkerMustPayBackEvenWithCredit) {
  budget.look_ahead(1, 500);
  EXPECT_TRUE(allows({.cost = 1, .reserve = 1, .gain = 0.1}));
  EXPECT_EQ(budget.refusal({.cost = 1, .reserve = 1, .gain = 0.1, .payback_steps = 25}),
            Refusal::FewSteps);
  EXPECT_TRUE(allows({.cost = 1, .reserve = 1, .gain = 0.1, .payback_steps = 500}));
  EXPECT_TRUE(allows({.cost = 1, .reserve = 1, .gain = 0.4, .payback_steps = 25}));
}

TEST_F(Budget, TheUpkeepComesOutOfTheGain) {
  EXPECT_TRUE(allows({.gain = 0.2, .upkeep = 0.1}));
  EXPECT_EQ(budget.refusal({.gain = 0.2, .upkeep = 0.25}), Refusal::Upkeep)
      << "although the credit covers it";
  EXPECT_TRUE(allows({.cost = 1, .gain = 0.3, .payback_steps = 50}));
  EXPECT_FALSE(allows({.cost = 1, .gain = 0.3, .upkeep = 0.25, .payback_steps = 50}));
}

TEST_F(Budget, OnlyALastingSlowdownOfTheMainWorkerLetsASlowWorkerIn) {
  const TimeBudget::Request request{.cost = 1, .gain = 0.4, .payback_steps = 50};
  budget.look_ahead(1.4, 50);
  budget.record({.elapsed = 4.2, .alone = 4.2, .steps = 3});
  EXPECT_FALSE(allows(request));
  budget.record({.elapsed = 42, .alone = 42, .steps = 30});
  EXPECT_TRUE(allows(request));
}

TEST_F(Budget, APlanThatLosesEndsWithinThePromiseAndGetsAnotherTryLater) {
  const int steps = share(1000, 1.2);
  EXPECT_LT(0.2 * steps, 3 + 0.02 * steps);
  EXPECT_EQ(budget.refusal({.gain = 0.5}), Refusal::WasSlower);
  budget.record({.elapsed = 200, .alone = 200, .steps = 200});
  EXPECT_GT(share(1000, 1.2), 0);
}

TEST_F(Budget, OneAccidentDoesNotEndAPlanThatGains) {
  share(10, 0.5);
  share(1, 60);
  EXPECT_EQ(budget.grace(), 0);
  EXPECT_EQ(share(10, 0.5), 10);
  share(1, 60);
  EXPECT_EQ(share(10, 0.5), 0);
}

TEST_F(Budget, OldGainsDoNotHideNewLosses) {
  share(2000, 0.5);
  EXPECT_LT(share(2000, 2), 100);
}

}  // namespace paceline::core::lockstep::time_budget_test
