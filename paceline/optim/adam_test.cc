#include "paceline/optim/adam.h"

#include <cmath>

#include <gtest/gtest.h>

#include "tests/fixtures/optim/rules_test.h"

namespace paceline::optim {
namespace adam_test {

constexpr float kLr = 0.1F;

// beta1 0.5, beta2 0.75, by hand; gradients 2 and -1, from w = 1.
OptimizerConfig by_hand(const char* name, double weight_decay) {
  return {.name = name, .weight_decay = weight_decay, .beta1 = 0.5, .beta2 = 0.75, .eps = 0.25};
}

TEST(Adam, TheFirstTwoSteps) {
  float w[] = {1};
  Adam adam(by_hand("adam", 0), 1, processing::serial_processor());
  testing::update(adam, w, std::vector{2.0F}, kLr);
  // m = 1, v = 1; corrected 2 and 4: 2 / (2 + 0.25)
  EXPECT_FLOAT_EQ(w[0], 1 - kLr * 2 / 2.25F);
  const float first = w[0];
  testing::update(adam, w, std::vector{-1.0F}, kLr);
  // m = 0.5 - 0.5 = 0: nothing moves; v = 0.75 + 0.25 = 1
  EXPECT_FLOAT_EQ(w[0], first);
  testing::update(adam, w, std::vector{1.0F}, kLr);
  // m = 0.5, v = 0.75 + 0.25 = 1; corrected 0.5 / 0.875 and 1 / 0.578125
  EXPECT_FLOAT_EQ(w[0], first - kLr * (0.5F / 0.875F) / (std::sqrt(1 / 0.578125F) + 0.25F));
}

// The second implementation keeps all gradients. It sums how far each one moves during an update,
// if it had come 3 * `behind` steps earlier. A new gradient also makes up for these steps.
TEST(Adam, LatePartsAgreeWithTheSumOverAllGradients) {
  const OptimizerConfig config{.name = "adam", .beta1 = 0.9, .beta2 = 0.95};
  const Backdating part{.share = 0.25, .rate = 0.25, .behind = 0.75};
  const auto left = [&](double updates) {
    return updates == 0 ? 1 : std::pow(config.beta1, updates * part.share + 3 * part.behind);
  };
  const std::vector<float> gradients = testing::some_floats(Rng(1), 60);
  Adam adam(config, 1, processing::serial_processor());
  for (std::size_t now = 0; now < gradients.size(); ++now) {
    double sum = 0, weights = 0, squares = 0, square_weights = 0;
    for (std::size_t then = 0; then <= now; ++then) {
      const auto age = static_cast<double>(now - then);
      const auto gradient = static_cast<double>(gradients[then]);
      sum += (left(age) - left(age + 1)) * gradient;
      weights += left(age) - left(age + 1);
      squares += std::pow(config.beta2, age * part.share) * gradient * gradient;
      square_weights += std::pow(config.beta2, age * part.share);
    }
    float w[] = {0};
    testing::update(adam, w, std::vector{gradients[now]}, 0.25F, part);
    ASSERT_NEAR(-w[0], 0.5 * sum / weights / std::sqrt(squares / square_weights), 1e-5) << now;
  }
}

// Asynchronous training of four workers with a small learning rate: 1 - lr * decay is 1 in float.
TEST(AdamW, DecayDoesNotVanishHoweverSmallTheSteps) {
  for (const double lr : {1e-5 / 4, 1e-4, 1e-3}) {
    std::vector<float> w = testing::some_floats(Rng(1), 1000);
    const std::vector<float> before = w;
    const std::vector<float> none(w.size());
    Adam adamw({.name = "adamw", .weight_decay = 0.01}, w.size(), processing::serial_processor());
    constexpr int kSteps = 100'000;
    for (int step = 0; step < kSteps; ++step)
      testing::update(adamw, w, none, static_cast<float>(lr));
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
  Adam adam({.name = "adam", .beta1 = 0, .beta2 = 0.9999999}, 1, processing::serial_processor());
  for (int i = 0; i < 3; ++i) testing::update(adam, w, std::vector{1.0F}, kLr);
  EXPECT_NEAR(w[0], -3 * kLr, 1e-5);
}

}  // namespace adam_test
}  // namespace paceline::optim
