#include "paceline/core/gradient_guard.h"

#include <gtest/gtest.h>

namespace paceline::core {
namespace guard_test {

// A machine may join a run whose model has learned nearly all of its samples.
TEST(GradientGuard, AHardSampleAfterTinyGradientsIsNoOutlier) {
  Outputs outputs;
  Outbox out;
  out.begin({}, outputs);
  RunStats stats;
  GradientGuard guard(out, stats);
  const auto check = [&](double norm) {
    const GradientGuard::Push pushes[] = {{{0}, 1e-6, 0.5}, {{1}, norm, 0.5}};
    return guard.check(GradientGuard::Measure::Gradient, pushes);
  };
  EXPECT_FALSE(check(1e-6));
  EXPECT_FALSE(check(20));
  EXPECT_GT(guard.limit(), 20);
  EXPECT_TRUE(check(1e4) == WorkerId{1});
}

}  // namespace guard_test
}  // namespace paceline::core
