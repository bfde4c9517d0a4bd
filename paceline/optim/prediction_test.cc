#include "paceline/optim/prediction.h"

#include <array>
#include <cmath>
#include <limits>
#include <vector>

#include <gmock/gmock.h>

namespace paceline::optim {
namespace prediction_test {

using ::testing::ElementsAre;
using ::testing::FloatNear;
using Floats = std::vector<float>;

constexpr Prediction::Update kQuarter{.lr = 1, .share = 0.25, .speed_share = 0.25};

// Returns how far one gradient moves a weight of 1.
float move_of(const OptimizerConfig& config, float gradient, const Prediction::Update& update) {
  Prediction prediction = Prediction::make(std::array{config}, 1, {}).value();
  Floats weights(1);
  prediction.reset(weights, Floats{1});
  prediction.add(weights, Floats{gradient}, update, std::array{Hyperparameters{1, config}});
  return weights[0] - 1;
}

TEST(Prediction, MovesByHalfOfWhatAllWorkersWouldDoWithThisGradient) {
  EXPECT_FLOAT_EQ(move_of({.weight_decay = 0.5}, 2, kQuarter), -1);
  EXPECT_FLOAT_EQ(move_of({}, 2, {.lr = 1, .share = 0.25, .speed_share = 0.125}), -2);
}

TEST(Prediction, AStaleGradientMovesAsFarAsItsMomentumWouldHaveByNow) {
  Prediction::Update update = kQuarter;
  update.behind = 100;
  EXPECT_THAT(move_of({.momentum = 0.9}, 2, update), FloatNear(-10, 1e-3F));
}

TEST(Prediction, UnderAdamTheSizeOfAGradientDoesNotMatter) {
  Prediction::Update update = kQuarter;
  update.behind = 100;
  for (const float gradient : {1e-3F, 1e3F})
    EXPECT_THAT(move_of({.name = "adamw"}, gradient, update), FloatNear(-1, 1e-3F));
}

TEST(Prediction, ClipsAsTheServersDo) {
  Prediction::Update update = kQuarter;
  update.clipping = Clipping::of(100, 1, 0);
  EXPECT_THAT(move_of({}, 100, update), FloatNear(-0.5F, 1e-5F));
}

TEST(Prediction, NewWeightsLackOnlyTheLastStepAndKeepTheirBuffers) {
  constexpr float kInfinity = std::numeric_limits<float>::infinity();
  const std::array parts{ShardPart{1}, ShardPart{1, TensorKind::Buffer}};
  const std::array groups{Hyperparameters{}};
  Prediction prediction = Prediction::make(std::array{OptimizerConfig{}}, 2, parts).value();
  Floats weights(2);
  prediction.reset(weights, Floats{10, kInfinity});
  prediction.add(weights, Floats{2, 7}, kQuarter, groups);
  prediction.rebase(weights, Floats{10, kInfinity});
  prediction.add(weights, Floats{4, 7}, kQuarter, groups);
  EXPECT_THAT(weights, ElementsAre(7, kInfinity));
  prediction.rebase(weights, Floats{20, 3});
  EXPECT_THAT(weights, ElementsAre(18, 3));
}

}  // namespace prediction_test
}  // namespace paceline::optim
