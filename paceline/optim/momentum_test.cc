#include "paceline/optim/momentum.h"

#include <cmath>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/optim/optimizer.h"
#include "tests/fixtures/optim/rules_test.h"

namespace paceline::optim {
namespace momentum_test {

// One push of a superstep that has `workers` pushes.
Backdating alone(double workers) { return {.share = 1 / workers, .rate = 1 / workers}; }

// Bit for bit what it was.
TEST(Momentum, NothingChangesUnderBsp) {
  for (const double momentum : {0.0, 0.1, 0.5, 0.9, 0.99}) {
    for (const bool nesterov : {false, true}) {
      EXPECT_EQ(backdate(momentum, nesterov, {}), std::nullopt);
    }
  }
}

TEST(Momentum, WithoutAnyNothingIsScaled) {
  EXPECT_EQ(backdate(0, false, {.share = 0.25, .rate = 0.25, .behind = 0.75}), std::nullopt);
}

TEST(Momentum, SamplesForgetAsFastWhateverTheUpdate) {
  // Four updates of one push forget as much as one of four.
  const auto one = backdate(0.9, false, alone(4));
  EXPECT_NEAR(std::pow(one->kept, 4), 0.9, 1e-6);
}

TEST(Momentum, ABackdatedGradientHasMovedAsFarAsIfOnTime) {
  // One worker: a push is an update. Two updates late, entered as six.
  static_assert(kBackdating == 3);
  const auto late = backdate(0.5, false, {.behind = 2});
  EXPECT_EQ(late->kept, 0.5F);
  EXPECT_EQ(late->carried, 0.5F);
  EXPECT_EQ(late->entered, 0.015625F);
  EXPECT_EQ(late->displaced, 1.984375F);  // 1 + 1/2 + ... + 1/64
}

// One gradient among updates of all kinds that bring nothing: how far it moves in the end.
TEST(Momentum, AGradientMovesAsFarInTheEndAmongAllUpdates) {
  Rng rng(1);
  const auto draw = [&](std::int64_t n) {
    const double share = static_cast<double>(rng.between(1, n)) / static_cast<double>(n);
    return Backdating{
        .share = share, .rate = share, .behind = 20 * rng.unit() / static_cast<double>(n)};
  };
  for (int i = 0; i < 40; ++i) {
    const double momentum = 0.3 + 0.6 * rng.unit();
    const std::int64_t n = rng.between(1, 12);
    for (const bool nesterov : {false, true}) {
      const auto optimizer =
          std::move(*make_optimizer({.momentum = momentum, .nesterov = nesterov}, 1));
      std::vector<float> w{0};
      const auto move = [&](float gradient, const Backdating& facts) {
        testing::update(*optimizer, w, std::vector<float>{gradient},
                        static_cast<float>(0.01 * facts.rate), facts);
      };
      const Backdating its = draw(n);
      move(1, its);
      for (int step = 0; step < 3000; ++step) move(0, draw(n));
      EXPECT_NEAR(-w[0], 0.01 * its.rate / (1 - momentum), 2e-5) << nesterov;
    }
  }
}

// Compares with sums in double precision. A stale gradient must move the weights at once as far as
// it would have by now.
TEST(Momentum, AgreesWithTheSum) {
  for (const bool nesterov : {false, true}) {
    const auto optimizer = std::move(*make_optimizer({.momentum = 0.8, .nesterov = nesterov}, 1));
    std::vector<float> w{0};
    testing::update(*optimizer, w, std::vector<float>{1}, 1, {.behind = 2});
    double velocity = 0;
    double moved = 0;
    for (int step = 0; step <= 6; ++step) {  // the gradient comes at step 0; it is seen at step 6
      const double d = step == 0 ? 1 : 0;
      velocity = 0.8 * velocity + d;
      moved += nesterov ? d + 0.8 * velocity : velocity;
    }
    EXPECT_NEAR(-w[0], moved, 1e-6);
    EXPECT_NEAR(optimizer->state().vectors[0][0], velocity, 1e-6);
  }
}

TEST(Momentum, AnUpdateThatIsBarelyLateIsAUsualOne) {
  Rng rng(2);
  for (const OptimizerConfig& config : testing::all_rules()) {
    const auto usual = std::move(*make_optimizer(config, 100));
    const auto given = std::move(*make_optimizer(config, 100));
    std::vector<float> a(100, 1);
    std::vector<float> b(100, 1);
    for (int i = 0; i < 50; ++i) {
      std::vector<float> gradient(100);
      for (float& g : gradient) g = static_cast<float>(rng.unit() - 0.5);
      testing::update(*usual, a, gradient, 0.1F);
      testing::update(*given, b, gradient, 0.1F, {.behind = 1e-9});
      for (std::size_t k = 0; k < 100; ++k) ASSERT_NEAR(a[k], b[k], 2e-5);
    }
  }
}

TEST(MeanStaleness, ForgetsAfterAHundredPushes) {
  MeanStaleness mean;
  EXPECT_EQ(mean.value(), 0);
  mean.note(4);
  EXPECT_EQ(mean.value(), 4);
  mean.note(2);
  EXPECT_EQ(mean.value(), 3);
  for (int i = 0; i < 1000; ++i) mean.note(7);
  EXPECT_NEAR(mean.value(), 7, 0.001);
}

TEST(Momentum, NamesGoBothWays) {
  for (const auto* name : {"none", "backdated"}) {
    EXPECT_EQ(to_string(parse_momentum_scale(name).value()), name);
  }
  EXPECT_EQ(to_string(parse_momentum_scale("stale").error()).substr(0, 24),
            "optimizer.momentum_scale");
}

}  // namespace momentum_test
}  // namespace paceline::optim
