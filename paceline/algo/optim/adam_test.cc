#include "paceline/algo/optim/adam.h"

#include <cmath>

#include <gtest/gtest.h>

#include "tests/fixtures/algo/optim/rules_test.h"

namespace paceline::optim {
namespace adam_test {

constexpr float kLr = 0.1F;

// beta1 0.5, beta2 0.75, by hand; gradients 2 and -1, from w = 1.
OptimizerConfig by_hand(const char* name, double weight_decay) {
  return {.name = name, .weight_decay = weight_decay, .beta1 = 0.5, .beta2 = 0.75, .eps = 0.25};
}

TEST(Adam, TheFirstTwoSteps) {
  float w[] = {1};
  Adam adam(by_hand("adam", 0), 1);
  adam.step(w, std::vector{2.0F}, kLr);
  // m = 1, v = 1; corrected 2 and 4: 2 / (2 + 0.25)
  EXPECT_FLOAT_EQ(w[0], 1 - kLr * 2 / 2.25F);
  const float first = w[0];
  adam.step(w, std::vector{-1.0F}, kLr);
  // m = 0.5 - 0.5 = 0: nothing moves; v = 0.75 + 0.25 = 1
  EXPECT_FLOAT_EQ(w[0], first);
  adam.step(w, std::vector{1.0F}, kLr);
  // m = 0.5, v = 0.75 + 0.25 = 1; corrected 0.5 / 0.875 and 1 / 0.578125
  EXPECT_FLOAT_EQ(w[0], first - kLr * (0.5F / 0.875F) / (std::sqrt(1 / 0.578125F) + 0.25F));
}

// Asynchronous training of four workers with a small rate: 1 - lr * decay is 1 in float.
TEST(AdamW, DecayDoesNotVanishHoweverSmallTheSteps) {
  for (const double lr : {1e-5 / 4, 1e-4, 1e-3}) {
    std::vector<float> w = testing::some_floats(Rng(1), 1000);
    const std::vector<float> before = w;
    const std::vector<float> none(w.size());
    Adam adamw({.name = "adamw", .weight_decay = 0.01}, w.size());
    constexpr int kSteps = 100'000;
    for (int step = 0; step < kSteps; ++step) adamw.step(w, none, static_cast<float>(lr));
    const double lost = 1 - std::pow(1 - lr * 0.01, kSteps);
    for (std::size_t i = 0; i < w.size(); ++i) {
      const double left = static_cast<double>(w[i]) / static_cast<double>(before[i]);
      ASSERT_NEAR((1 - left) / lost, 1, 0.01) << before[i] << " at " << lr;
    }
  }
}

// 1 - beta2^t needs double: in float 1 - 0.9999999 would be off by a fifth.
TEST(Adam, TheCorrectionsAreComputedInDouble) {
  float w[] = {0};
  Adam adam({.name = "adam", .beta1 = 0, .beta2 = 0.9999999}, 1);
  for (int i = 0; i < 3; ++i) adam.step(w, std::vector{1.0F}, kLr);
  EXPECT_NEAR(w[0], -3 * kLr, 1e-5);
}

}  // namespace adam_test
}  // namespace paceline::optim
