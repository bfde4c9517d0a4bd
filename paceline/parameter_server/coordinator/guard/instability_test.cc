#include "paceline/parameter_server/coordinator/guard/instability.h"

#include <cmath>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::parameter_server {
namespace instability_test {

// Returns the number of the push that makes training unstable, or null.
std::optional<int> first_unstable(int pushes, const auto& push_at) {
  protocol::GuardState state;
  for (int i = 0; i < pushes; ++i) {
    observe(state, push_at(i));
    if (is_unstable(state)) return i;
  }
  return std::nullopt;
}

// The norm grows by `factor` in each push from number 100 on, until it reaches `limit`.
double growing(int push, double factor, double limit) {
  return std::min(std::pow(factor, std::max(push - 100, 0)), limit);
}

TEST(Instability, ABoundedOscillationIsUnstable) {
  const auto at = first_unstable(1000, [](int i) {
    const double norm = growing(i, 1.1, 3) * (1 + 0.3 * std::sin(i));
    return Observation{norm, norm * norm};
  });
  EXPECT_GT(at, 100);
  EXPECT_LT(at.value_or(1000), 135);
}

TEST(Instability, GrowingNormsAreHarmlessWhileTheLossFalls) {
  const auto with_loss = [](double first, double slope) {
    return [=](int i) { return Observation{growing(i, 1.2, 50), first + slope * i}; };
  };
  EXPECT_EQ(first_unstable(400, with_loss(2.3, -0.005)), std::nullopt);
  EXPECT_EQ(first_unstable(400, with_loss(-1, -0.005)), std::nullopt);
}

TEST(Instability, WithoutALossOnlyAFarLargerGrowthCounts) {
  const auto up_to = [](double limit) {
    return [=](int i) { return Observation{growing(i, 1.2, limit)}; };
  };
  EXPECT_EQ(first_unstable(400, up_to(15)), std::nullopt);
  EXPECT_NE(first_unstable(400, up_to(1000)), std::nullopt);
}

// A batch with a positive has a large norm and a large loss.
TEST(Instability, RareLargeGradientsAreStableAtAnyFrequency) {
  Rng rng(1);
  for (const double chance : {0.5, 0.3, 0.1, 0.03, 0.001}) {
    for (const double share : {1.0, 0.5, 0.125}) {
      const auto push = [&](int) {
        const double size = (rng.unit() < chance ? 1 : 0) + 0.3 * chance;
        return Observation{size, size, share};
      };
      EXPECT_EQ(first_unstable(20'000, push), std::nullopt) << chance << " " << share;
    }
  }
}

TEST(Instability, AFewHardBatchesAreStableInAnyNumberOfParts) {
  for (const int parts : {1, 2, 16}) {
    const auto push = [&](int i) {
      const double size = i / parts >= 50 && i / parts < 55 ? 1e4 : 1;
      return Observation{size, size, 1.0 / parts};
    };
    EXPECT_EQ(first_unstable(200 * parts, push), std::nullopt) << parts;
  }
}

TEST(Instability, AnOverflowCountsOnlyAfterAGrowth) {
  const auto overflow_after = [](double norm) {
    return [=](int i) {
      if (i >= 102) return Observation{};
      return i < 100 ? Observation{1, 1} : Observation{norm, norm};
    };
  };
  EXPECT_EQ(first_unstable(120, overflow_after(1)), std::nullopt);
  EXPECT_EQ(first_unstable(120, overflow_after(100)), 104);
}

}  // namespace instability_test
}  // namespace paceline::parameter_server
