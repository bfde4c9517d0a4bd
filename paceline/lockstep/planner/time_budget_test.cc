#include "paceline/lockstep/planner/time_budget.h"

#include <gtest/gtest.h>

namespace paceline::core::lockstep::time_budget_test {

// A step takes 1 s alone, and a plan expects to save half of that.
struct Budget : ::testing::Test {
  Budget() { budget.look_ahead(1, 0); }
  // Returns the number of steps that the budget has allowed.
  int share(int steps, double seconds) {
    int made = 0;
    for (; made < steps && budget.allows({.gain = 0.5}); ++made)
      budget.record({seconds, 1, 1, 0.5});
    return made;
  }

  TimeBudget budget;
};

TEST_F(Budget, OnlyARunOfKnownLengthBorrowsForATransfer) {
  EXPECT_TRUE(budget.allows({.cost = 1, .gain = 0.5}));
  EXPECT_FALSE(budget.allows({.cost = 1, .reserve = 2, .gain = 0.5}));
  budget.look_ahead(1, 100);
  EXPECT_TRUE(budget.allows({.cost = 10, .gain = 0.5}));
  EXPECT_FALSE(budget.allows({.cost = 10, .gain = 0.15}));
}

TEST_F(Budget, AfterAFailedTryOnlyAClearGainGetsALoan) {
  budget.look_ahead(1, 200);
  budget.record({.elapsed = 8, .alone = 4, .steps = 4});
  EXPECT_FALSE(budget.allows({.cost = 3, .gain = 0.28}));
  EXPECT_TRUE(budget.allows({.cost = 3, .gain = 0.5}));
}

TEST_F(Budget, ADoubtfulGainDoesNotPayBackOverAGuessedNumberOfSteps) {
  const TimeBudget::Request request{.cost = 1, .gain = 0.1, .payback_steps = 200};
  budget.look_ahead(1, 25);
  EXPECT_FALSE(budget.allows(request));
  budget.record({.elapsed = 150, .alone = 150, .steps = 150});
  EXPECT_TRUE(budget.allows(request)) << "a long run will probably go on for as long again";
}

TEST_F(Budget, AFurtherWorkerMustPayBackEvenWithCredit) {
  budget.look_ahead(1, 500);
  EXPECT_TRUE(budget.allows({.cost = 1, .reserve = 1, .gain = 0.1}));
  EXPECT_FALSE(budget.allows({.cost = 1, .reserve = 1, .gain = 0.1, .payback_steps = 25}));
  EXPECT_TRUE(budget.allows({.cost = 1, .reserve = 1, .gain = 0.1, .payback_steps = 500}));
  EXPECT_TRUE(budget.allows({.cost = 1, .reserve = 1, .gain = 0.4, .payback_steps = 25}));
}

TEST_F(Budget, TheUpkeepComesOutOfTheGain) {
  EXPECT_TRUE(budget.allows({.gain = 0.2, .upkeep = 0.1}));
  EXPECT_FALSE(budget.allows({.gain = 0.2, .upkeep = 0.25})) << "although the credit covers it";
  EXPECT_TRUE(budget.allows({.cost = 1, .gain = 0.3, .payback_steps = 50}));
  EXPECT_FALSE(budget.allows({.cost = 1, .gain = 0.3, .upkeep = 0.2, .payback_steps = 50}));
}

TEST_F(Budget, OnlyALastingSlowdownOfTheMainWorkerLetsASlowWorkerIn) {
  const TimeBudget::Request request{.cost = 1, .gain = 0.4, .payback_steps = 50};
  budget.look_ahead(1.4, 50);
  budget.record({.elapsed = 4.2, .alone = 4.2, .steps = 3});
  EXPECT_FALSE(budget.allows(request));
  budget.record({.elapsed = 42, .alone = 42, .steps = 30});
  EXPECT_TRUE(budget.allows(request));
}

TEST_F(Budget, APlanThatLosesEndsWithinThePromiseAndGetsAnotherTryLater) {
  const int steps = share(1000, 1.2);
  EXPECT_LT(0.2 * steps, 3 + 0.02 * steps);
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
