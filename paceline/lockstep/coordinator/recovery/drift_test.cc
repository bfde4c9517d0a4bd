#include "paceline/lockstep/coordinator/recovery/drift.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::drift_test {

using namespace core::testing;

TEST(DriftCheck, CopiesOnlyIfThePrecisionAndThePriceJustifyIt) {
  const auto drift_to = [](float weight) {
    return DriftCheck()
        .compare({{{0}, {.sample = {4, 1}}}, {{1}, {.sample = {4, weight}}}})
        .drift.at({1});
  };
  for (const float next_in_16_bits : {1 + 0x1p-7F, 1 + 0x1p-10F}) {
    EXPECT_TRUE(drift_to(next_in_16_bits).is_rounding());
    EXPECT_FALSE(drift_to(next_in_16_bits).needs_copy(0.01, 1000));
  }
  EXPECT_FALSE(drift_to(1.001F).is_rounding());
  for (const float weight : {1.001F, 1.0625F}) {
    EXPECT_TRUE(drift_to(weight).needs_copy(1, 100));
    EXPECT_FALSE(drift_to(weight).needs_copy(10, 100));
  }
  for (const float gross : {1.06F, 1.5F}) EXPECT_TRUE(drift_to(gross).needs_copy(10, 0));
}

TEST(DriftCheck, FindsScriptsThatScaleTheMeanDifferently) {
  DriftCheck check;
  const auto differs = [&](double norm) {
    return check.compare({{{0}, {.norm = 1}}, {{1}, {.norm = norm}}}).has_own_gradients;
  };
  for (const double norm : {1.5, 0.9, 1.01, 0.0, 1e4}) EXPECT_FALSE(differs(norm)) << norm;
  EXPECT_TRUE(differs(1.1));
  for (int step = 0; step < 1000; ++step) differs(1);
  EXPECT_FALSE(differs(1.1)) << "those steps were long ago";
}

}  // namespace paceline::lockstep::drift_test
