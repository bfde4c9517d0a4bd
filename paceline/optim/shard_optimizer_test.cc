#include "paceline/optim/shard_optimizer.h"

#include <gmock/gmock.h>

#include "tests/fixtures/optim/rules_test.h"

namespace paceline::optim {
namespace shard_optimizer_test {

using ::testing::ElementsAre;

ShardOptimizer make(const std::vector<OptimizerConfig>& configs, std::size_t size,
                    const std::vector<ShardPart>& parts) {
  auto made = ShardOptimizer::make(configs, size, parts);
  EXPECT_TRUE(made) << to_string(made.error());
  return std::move(*made);
}

// With decay and momentum on: neither may touch what is not trained.
TEST(ShardOptimizer, MovesEachPartByItsKind) {
  ShardOptimizer shard = make({{.momentum = 0.5, .weight_decay = 1}}, 5,
                              {{1, TensorKind::Trained},
                               {1, TensorKind::Frozen},
                               {2, TensorKind::Buffer},
                               {1, TensorKind::Trained}});
  std::vector<float> w(5, 1);
  shard.begin(0.25F, 0.5F);
  shard.move(0, w, Mean(std::vector<float>{1, 1, 1, -2, 3}));
  EXPECT_THAT(w, ElementsAre(0.5F, 1, 0.5F, 2, 0));
  shard.begin(0.25F, 0.5F);
  shard.move(0, w, Mean(std::vector<float>(5)));
  EXPECT_THAT(w, ElementsAre(0.125F, 1, 0.5F, 2, -0.5F));
}

// All shards of a run have as many vectors, so that a checkpoint can be cut again.
TEST(ShardOptimizer, AShardWithoutTrainedParametersKeepsAsManyVectors) {
  ShardOptimizer shard = make({{.momentum = 0.9}}, 3, {{3, TensorKind::Buffer}});
  ASSERT_EQ(shard.state_vectors(), 1U);
  EXPECT_TRUE(shard.write_state(std::vector<float>(3), {}));
}

TEST(ShardOptimizer, GivesTheSameBitsInPiecesOfAnyOrderAndSize) {
  constexpr std::size_t kSize = 300;
  const std::vector<ShardPart> parts{{100, TensorKind::Trained},
                                     {1, TensorKind::Buffer},
                                     {0, TensorKind::Frozen},
                                     {99, TensorKind::Trained},
                                     {100, TensorKind::Buffer}};
  for (const OptimizerConfig& config : testing::all_rules()) {
    ShardOptimizer whole = make({config}, kSize, parts);
    ShardOptimizer cut = make({config}, kSize, parts);
    std::vector<float> a = testing::some_floats(Rng(1), kSize);
    std::vector<float> b = a;
    for (std::uint64_t step = 0; step < 5; ++step) {
      const auto mean = testing::some_floats(Rng(2).stream("mean", step), kSize);
      whole.begin(0.1F, 0.7F);
      whole.move(0, a, Mean(mean));
      cut.begin(0.1F, 0.7F);
      for (const auto& [first, count] : {std::pair{150U, 150U}, {0U, 99U}, {99U, 51U}}) {
        cut.move(first, std::span(b).subspan(first, count),
                 Mean(std::span(mean).subspan(first, count)));
      }
      ASSERT_EQ(a, b) << testing::name_of(config);
    }
  }
}

// A checkpoint of one shard goes on in two.
TEST(ShardOptimizer, StateGoesOnInShardsThatAreCutInAnotherWay) {
  constexpr std::size_t kSize = 20;
  constexpr std::size_t kCut = 7;
  const auto cut = [](auto& all, std::size_t begin, std::size_t end) {
    return std::span(all).subspan(begin, end - begin);
  };
  for (const OptimizerConfig& config : testing::all_rules()) {
    const std::vector<OptimizerConfig> configs{config, {.name = "adam"}};
    ShardOptimizer whole = make(configs, kSize,
                                {{5, TensorKind::Trained, 0},
                                 {4, TensorKind::Buffer, 0},
                                 {6, TensorKind::Trained, 1},
                                 {5, TensorKind::Trained, 0}});
    std::vector<ShardOptimizer> halves;
    halves.push_back(make(configs, kCut,
                          {{5, TensorKind::Trained, 0},
                           {2, TensorKind::Buffer, 0},
                           {0, TensorKind::Trained, 1},
                           {0, TensorKind::Trained, 0}}));
    halves.push_back(make(configs, kSize - kCut,
                          {{0, TensorKind::Trained, 0},
                           {2, TensorKind::Buffer, 0},
                           {6, TensorKind::Trained, 1},
                           {5, TensorKind::Trained, 0}}));
    std::vector<float> w = testing::some_floats(Rng(1), kSize);
    const auto mean = testing::some_floats(Rng(2), kSize);
    for (int step = 0; step < 5; ++step) {
      whole.begin(0.1F, 1);
      whole.move(0, w, Mean(mean));
    }
    std::vector<float> state(whole.state_vectors() * kSize);
    whole.read_state(state);
    const std::vector<float> scalars = whole.scalars();
    std::vector<float> again = w;
    whole.begin(0.1F, 1);
    whole.move(0, w, Mean(mean));
    for (std::size_t h = 0; h < 2; ++h) {
      const std::size_t begin = h == 0 ? 0 : kCut;
      const std::size_t end = h == 0 ? kCut : kSize;
      std::vector<float> part;
      for (std::size_t at = 0; at < state.size(); at += kSize) {
        part.insert(part.end(), state.begin() + static_cast<std::ptrdiff_t>(at + begin),
                    state.begin() + static_cast<std::ptrdiff_t>(at + end));
      }
      EXPECT_FALSE(halves[h].write_state(part, {}));
      ASSERT_TRUE(halves[h].write_state(part, scalars));
      halves[h].begin(0.1F, 1);
      halves[h].move(0, cut(again, begin, end), Mean(cut(mean, begin, end)));
    }
    EXPECT_EQ(again, w) << testing::name_of(config);
  }
}

// As PyTorch does with parameter groups: each moves as if it were alone.
TEST(ShardOptimizer, MovesEachGroupByItsScheduledRule) {
  const Backdating late{.share = 0.5, .rate = 0.5, .behind = 1};
  const std::vector<OptimizerConfig> configs{
      {.momentum = 0.9, .nesterov = true, .weight_decay = 0.5}, {.name = "adamw"}};
  const std::vector<ShardPart> parts{{2, TensorKind::Trained, 1},
                                     {3, TensorKind::Trained, 0},
                                     {1, TensorKind::Buffer, 0},
                                     {1, TensorKind::Trained, 1}};
  ShardOptimizer together = make({{.momentum = 0.1}, {.name = "adamw", .beta1 = 0.1}}, 7, parts);
  ShardOptimizer first = make({configs[0]}, 3, {});
  ShardOptimizer second = make({configs[1]}, 3, {});
  std::vector<float> w{1, 2, 3, 4, 5, 6, 7};
  std::vector<float> a{3, 4, 5};
  std::vector<float> b{1, 2, 7};
  for (int step = 0; step < 3; ++step) {
    together.begin(0.1F, 1, late,
                   std::vector<Hyperparameters>{{1, configs[0]}, {0.5F, configs[1]}});
    together.move(0, w, Mean(std::vector<float>{1, -2, 3, 4, -5, 0, 7}));
    first.begin(0.1F, 1, late);
    first.move(0, a, Mean(std::vector<float>{3, 4, -5}));
    second.begin(0.05F, 1, late);
    second.move(0, b, Mean(std::vector<float>{1, -2, 7}));
  }
  EXPECT_THAT(w, ElementsAre(b[0], b[1], a[0], a[1], a[2], 6, b[2]));
  EXPECT_FALSE(
      ShardOptimizer::make(configs, 1, std::vector<ShardPart>{{1, TensorKind::Trained, 2}}));
}

TEST(ShardOptimizer, APartWithoutAGradientSeesNoUpdate) {
  for (const OptimizerConfig& config : testing::all_rules()) {
    ShardOptimizer shard = make({config}, 2, {{1}, {1}});
    const auto busy = make_optimizer(config, 1).value();
    const auto rare = make_optimizer(config, 1).value();
    std::vector<float> w{1, 2};
    std::vector<float> expected = w;
    for (std::uint64_t step = 0; step < 10; ++step) {
      const auto mean = testing::some_floats(Rng(step), 2);
      const std::vector<std::uint32_t> skipped(step % 3 == 2 ? 0 : 1, 1);
      shard.begin(0.1F, 1, {}, std::vector<Hyperparameters>{{1, config, skipped}});
      shard.move(0, w, Mean(mean));
      testing::update(*busy, std::span(expected).first(1), std::span(mean).first(1), 0.1F);
      if (skipped.empty())
        testing::update(*rare, std::span(expected).last(1), std::span(mean).last(1), 0.1F);
      ASSERT_EQ(w, expected) << testing::name_of(config) << ", step " << step;
    }
  }
}

TEST(ShardOptimizer, RefusesHyperparametersThatItCannotApply) {
  using Groups = std::vector<Hyperparameters>;
  const ShardOptimizer shard = make({{}}, 2, {});
  EXPECT_TRUE(shard.check(Groups{{1, {.weight_decay = 1}}}));
  EXPECT_FALSE(shard.check(Groups{{1, {.weight_decay = -1}}}));
  EXPECT_FALSE(shard.check(Groups{{1, {.momentum = 0.5}}})) << "it has no velocity";
  EXPECT_FALSE(shard.check(Groups{{1, {.name = "adam"}}}));
  EXPECT_FALSE(shard.check(Groups(2)));
}

TEST(ShardOptimizer, WithoutPartsAllIsTrained) {
  ShardOptimizer shard = make({{}}, 2, {});
  std::vector<float> w(2);
  shard.begin(1, 1);
  shard.move(0, w, Mean(std::vector<float>{1, 2}));
  EXPECT_THAT(w, ElementsAre(-1, -2));
}

TEST(ShardOptimizerDeathTest, AWrongSizeIsABug) {
  std::vector<float> three(3);
  std::vector<float> four(4);
  std::vector<float> five(5);
  for (const auto& config : {testing::momentum(), testing::adam()}) {
    ShardOptimizer shard = make({config}, 4, {});
    shard.begin(0.1F, 1);
    EXPECT_DEATH(shard.move(0, five, Mean(five)), "the range lies in the shard");
    EXPECT_DEATH(shard.move(0, three, Mean(four)), "a gradient for each");
  }
}

}  // namespace shard_optimizer_test
}  // namespace paceline::optim
