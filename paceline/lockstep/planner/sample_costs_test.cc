#include "paceline/lockstep/planner/sample_costs.h"

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::core::lockstep::sample_costs_test {

// Two equal workers share eight micro-batches of two samples.
TEST(SampleCosts, CoverTheStepWithinGrahamsBoundOfTheBestDivision) {
  const std::vector<sync::StepTime> workers(2, {0, 1});
  const std::vector<std::uint64_t> halves{8, 8};
  Rng rng(1);
  SampleCosts costs(16, 2);
  for (std::uint64_t step = 0; step < 200; ++step) {
    std::vector<float> lengths(8);
    for (float& length : lengths) length = static_cast<float>(1 + rng.below(30));
    costs.take({step, lengths}, step);
    double best = HUGE_VAL;
    for (unsigned set = 0; set < 256; ++set) {
      double sums[2] = {};
      for (unsigned i = 0; i < 8; ++i) sums[set >> i & 1U] += 2 * lengths[i];
      best = std::min(best, std::max(sums[0], sums[1]));
    }
    const std::vector<Ranges> by_count{{{16 * step, 8}}, {{16 * step + 8, 8}}};
    const std::vector<Ranges> parts = costs.divide(step, workers, halves).value_or(by_count);
    Ranges covered;
    for (const Ranges& own : parts) {
      double seconds = 0;
      for (const protocol::Range part : own) {
        seconds += costs.mean(part) * static_cast<double>(part.count);
        add(covered, part);
      }
      EXPECT_LE(seconds, best * 7 / 6);
    }
    EXPECT_EQ(covered, (Ranges{{16 * step, 16}}));
    EXPECT_EQ(count_of(parts[0]) + count_of(parts[1]), 16U);
  }
}

// Longest first gives 3 + 2 + 2 against 3 + 2, and consecutive parts are no better.
TEST(SampleCosts, ASwapEvensOutTheParts) {
  const std::vector<sync::StepTime> workers(2, {0, 1});
  const std::vector<std::uint64_t> shares{3, 2};
  SampleCosts costs(5, 1);
  costs.take({0, {2, 3, 2, 3, 2}}, 0);
  EXPECT_NEAR(costs.step_seconds(workers, shares).value() * costs.mean({0, 5}), 6, 1e-6);
}

TEST(SampleCosts, ASlowWorkerGetsTheShortestMicroBatch) {
  const std::vector<sync::StepTime> workers{{0, 1}, {0, 20}};
  const std::vector<std::uint64_t> shares{3, 1};
  SampleCosts costs(4, 1);
  costs.take({0, {2, 1, 3, 4}}, 0);
  EXPECT_EQ(costs.divide(0, workers, shares).value()[1], (Ranges{{1, 1}}));
  EXPECT_FALSE(costs.divide(1, workers, shares)) << "its costs are unknown";
}

}  // namespace paceline::core::lockstep::sample_costs_test
