#include "paceline/optim/optimizer.h"

#include <bit>
#include <cmath>
#include <limits>
#include <numeric>

#include <gmock/gmock.h>

#include "paceline/kernels/rules.h"
#include "tests/fixtures/optim/rules_test.h"

namespace paceline::optim {
namespace optimizer_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

constexpr std::size_t kSize = 1000;

class EachRule : public ::testing::TestWithParam<OptimizerConfig> {};

INSTANTIATE_TEST_SUITE_P(Rules, EachRule, ::testing::ValuesIn(testing::all_rules()),
                         [](const auto& each) { return testing::name_of(each.param); });

class EachTwin : public EachRule {};

INSTANTIATE_TEST_SUITE_P(Rules, EachTwin, ::testing::ValuesIn(testing::rules_with_twin()),
                         [](const auto& each) { return testing::name_of(each.param); });

float lr_of(int step) { return 0.05F + 0.01F * static_cast<float>(step % 5); }

std::vector<float> gradient_of(int step, std::size_t size) {
  return testing::some_floats(Rng(1).stream("gradient", static_cast<std::uint64_t>(step)), size);
}

// Whatever clone the processor takes: the same bits as one number at a time.
TEST_P(EachTwin, IsTheDumbRuleBitForBit) {
  auto w = testing::some_floats(Rng(2), kSize);
  auto dumb_w = w;
  std::vector dumb(kSize, testing::DumbRule(GetParam()));
  const auto optimizer = testing::make(GetParam(), kSize);
  for (int step = 0; step < 40; ++step) {
    const auto gradient = gradient_of(step, kSize);
    testing::update(*optimizer, w, gradient, lr_of(step));
    for (std::size_t i = 0; i < kSize; ++i) {
      dumb_w[i] = dumb[i].step(dumb_w[i], gradient[i], lr_of(step));
    }
    ASSERT_EQ(w, dumb_w) << "step " << step;
  }
}

TEST_P(EachRule, ShardsOfAnySizeMoveAsTheWholeDoes) {
  auto whole = testing::some_floats(Rng(3), kSize);
  auto cut = whole;
  const auto optimizer = testing::make(GetParam(), kSize);
  const std::size_t sizes[] = {1, 2, 3, 5, 7, 17, 31, 63, 65, 127, 0, 129, 255, 295};
  std::vector<std::unique_ptr<Optimizer>> shards;
  for (const auto size : sizes) shards.push_back(testing::make(GetParam(), size));
  for (int step = 0; step < 10; ++step) {
    const auto gradient = gradient_of(step, kSize);
    testing::update(*optimizer, whole, gradient, lr_of(step));
    std::size_t begin = 0;
    for (std::size_t i = 0; i < shards.size(); ++i) {
      testing::update(*shards[i], std::span(cut).subspan(begin, sizes[i]),
                      std::span(gradient).subspan(begin, sizes[i]), lr_of(step));
      begin += sizes[i];
    }
    ASSERT_EQ(begin, kSize);
    ASSERT_EQ(whole, cut) << "step " << step;
  }
}

TEST_P(EachRule, AnUpdateInPiecesOfAnyOrderIsTheUpdate) {
  auto whole = testing::some_floats(Rng(5), kSize);
  auto cut = whole;
  const auto optimizer = testing::make(GetParam(), kSize);
  const auto in_pieces = testing::make(GetParam(), kSize);
  for (int step = 0; step < 10; ++step) {
    const auto gradient = gradient_of(step, kSize);
    testing::update(*optimizer, whole, gradient, lr_of(step));
    const kernels::Rule rule = in_pieces->begin(lr_of(step), {});
    for (const auto& [first, size] : {std::pair{300, 700}, {0, 1}, {1, 299}}) {
      const auto begin = static_cast<std::size_t>(first);
      const auto count = static_cast<std::size_t>(size);
      rule.apply(&cut[begin], &gradient[begin], begin, count);
    }
    ASSERT_EQ(whole, cut) << "step " << step;
  }
}

TEST_P(EachRule, TakesSpansAtAnyAddressAndWritesNoFurther) {
  for (std::size_t offset = 1; offset < 16; ++offset) {
    const std::size_t size = kSize - 32;
    auto memory = testing::some_floats(Rng(4), kSize);
    const auto before = memory;
    auto straight = std::vector<float>(memory.begin() + static_cast<std::ptrdiff_t>(offset),
                                       memory.begin() + static_cast<std::ptrdiff_t>(offset + size));
    const auto gradient = gradient_of(0, kSize);
    testing::update(*testing::make(GetParam(), size), std::span(memory).subspan(offset, size),
                    std::span(gradient).subspan(16 - offset, size), 0.1F);
    testing::update(*testing::make(GetParam(), size), straight,
                    std::span(gradient).subspan(16 - offset, size), 0.1F);
    for (std::size_t i = 0; i < kSize; ++i) {
      const bool inside = i >= offset && i < offset + size;
      ASSERT_EQ(memory[i], inside ? straight[i - offset] : before[i]) << i;
    }
  }
}

TEST_P(EachRule, ANumberThatIsNoneSpoilsOnlyItself) {
  for (const std::size_t bad : {std::size_t{0}, std::size_t{17}, kSize - 1}) {
    auto w = testing::some_floats(Rng(5), kSize);
    auto sound = w;
    const auto optimizer = testing::make(GetParam(), kSize);
    const auto sound_optimizer = testing::make(GetParam(), kSize);
    for (int step = 0; step < 3; ++step) {
      auto gradient = gradient_of(step, kSize);
      testing::update(*sound_optimizer, sound, gradient, 0.1F);
      if (step == 1) gradient[bad] = std::numeric_limits<float>::quiet_NaN();
      testing::update(*optimizer, w, gradient, 0.1F);
    }
    for (std::size_t i = 0; i < kSize; ++i) {
      ASSERT_TRUE(i == bad ? std::isnan(w[i]) : w[i] == sound[i]) << i;
    }
  }
}

TEST_P(EachRule, NoGradientAtRestMovesNothingButTheDecay) {
  auto w = testing::some_floats(Rng(6), kSize);
  const auto before = w;
  const std::vector<float> none(kSize);
  auto config = GetParam();
  config.weight_decay = 0;
  const auto optimizer = testing::make(config, kSize);
  for (int step = 0; step < 3; ++step) testing::update(*optimizer, w, none, 0.1F);
  EXPECT_EQ(w, before);

  config.weight_decay = 0.07;
  const auto decayed = testing::make(config, kSize);
  for (int step = 0; step < 3; ++step) testing::update(*decayed, w, none, 0.01F);
  for (std::size_t i = 0; i < kSize; ++i) EXPECT_LT(std::abs(w[i]), std::abs(before[i])) << i;
}

TEST_P(EachRule, TheRateOfAStepIsNotKept) {
  auto w = testing::some_floats(Rng(8), kSize);
  const auto before = w;
  testing::update(*testing::make(GetParam(), kSize), w, gradient_of(0, kSize), 0);
  EXPECT_EQ(w, before);
}

// A GPU gets a copy of only the vectors that the rule names.
TEST_P(EachRule, NamesAllVectorsOfItsState) {
  const auto optimizer = testing::make(GetParam(), kSize);
  std::vector<float*> kept;
  for (const std::span<float> vector : optimizer->state().vectors) kept.push_back(vector.data());
  std::vector<float*> named;
  optimizer->begin(0.1F, {}).visit_state([&](float* vector) { named.push_back(vector); });
  EXPECT_THAT(named, ::testing::UnorderedElementsAreArray(kept));
}

// The parts have a batch's gradient and twice its noise, which is all that these rules see at rest.
TEST(Optimizer, FourPartsMoveAsFarAsOneBatch) {
  const auto distance = [](const OptimizerConfig& config, int parts) {
    const double share = 1.0 / parts;
    const auto optimizer = testing::make(config, kSize);
    std::vector<float> w(kSize);
    for (int step = 0; step < 200 * parts; ++step) {
      auto gradient = gradient_of(step, kSize);
      for (float& g : gradient) g = 0.1F + g * static_cast<float>(std::sqrt(parts));
      testing::update(*optimizer, w, gradient, static_cast<float>(0.01 * share), {share, share});
    }
    return std::accumulate(w.begin(), w.end(), 0.0);
  };
  for (OptimizerConfig config : testing::all_rules()) {
    if (config.amsgrad) config.beta2 = 0.99;
    if (config.name == "rmsprop") {
      config.eps = 1e-8;
      config.alpha = 0.9;  // The parts end the large first steps sooner.
    }
    EXPECT_NEAR(distance(config, 4) / distance(config, 1), 1, 0.1) << testing::name_of(config);
  }
}

TEST(Optimizer, AScheduleMayNotAskForNewState) {
  const OptimizerConfig plain{.name = "rmsprop"};
  const OptimizerConfig all{.name = "rmsprop", .momentum = 0.9, .centered = true};
  EXPECT_THAT(state_keys(all), ElementsAre("square_avg", "momentum_buffer", "grad_avg"));
  EXPECT_TRUE(check_change(all, plain));
  EXPECT_EQ(check_change(plain, all).error().where, "optimizer.momentum");
  EXPECT_EQ(check_change({.name = "adam"}, {.name = "adam", .amsgrad = true}).error().where,
            "optimizer.amsgrad");
}

struct Wrong {
  OptimizerConfig config;
  std::string key;
  std::string says;
};

TEST(Optimizer, AnErrorNamesTheKeyAndTheWayOut) {
  const double nan = std::numeric_limits<double>::quiet_NaN();
  const double inf = std::numeric_limits<double>::infinity();
  const Wrong wrongs[] = {
      {{.name = "adamm"}, "name", "did you mean \"adam\"?"},
      {{.name = "lamb"}, "name", "sgd, adam, adamw"},
      {{.name = ""}, "name", "sgd, adam, adamw"},
      {{.momentum = -0.1}, "momentum", "momentum = -0.1"},
      {{.momentum = 1}, "momentum", "less than 1"},
      {{.momentum = 1 - 1e-12}, "momentum", "less than 1"},
      {{.momentum = nan}, "momentum", "momentum = nan"},
      {{.nesterov = true}, "nesterov", "set optimizer.momentum"},
      {{.weight_decay = -1}, "weight_decay", "weight_decay = -1"},
      {{.weight_decay = nan}, "weight_decay", "nan"},
      {{.weight_decay = inf}, "weight_decay", "inf"},
      {{.weight_decay = 1e39}, "weight_decay", "1e+39"},
      {{.name = "adam", .weight_decay = -1}, "weight_decay", "weight_decay = -1"},
      {{.beta1 = 0.8}, "beta1", "sgd has no beta1"},
      {{.beta2 = 0.8}, "beta2", "sgd has no beta2"},
      {{.eps = 0.8}, "eps", "sgd has no eps"},
      {{.name = "adam", .momentum = 0.9}, "momentum", "adam has no momentum"},
      {{.name = "adamw", .nesterov = true}, "nesterov", "adamw has no nesterov"},
      {{.name = "adam", .beta1 = 1}, "beta1", "beta1 = 1"},
      {{.name = "adam", .beta1 = -0.1}, "beta1", "beta1 = -0.1"},
      {{.name = "adam", .beta2 = 1}, "beta2", "beta2 = 1"},
      {{.name = "adamw", .beta2 = nan}, "beta2", "beta2 = nan"},
      {{.name = "adamw", .eps = 0}, "eps", "eps = 0"},
      {{.name = "adamw", .eps = -1e-8}, "eps", "positive"},
      {{.name = "adamw", .eps = 1e-60}, "eps", "positive"},
      {{.name = "adamw", .eps = inf}, "eps", "eps = inf"},
      {{.lr_decay = 0.1}, "lr_decay", "sgd has no lr_decay"},
      {{.name = "adam", .initial_accumulator_value = 1}, "initial_accumulator_value", "adagrad"},
      {{.name = "adagrad", .momentum = 0.9}, "momentum", "adagrad has no momentum"},
      {{.name = "adagrad", .beta2 = 0.9}, "beta2", "adagrad has no beta2"},
      {{.name = "adagrad", .eps = 0}, "eps", "positive"},
      {{.name = "adagrad", .lr_decay = -1}, "lr_decay", "lr_decay = -1"},
      {{.name = "adagrad", .initial_accumulator_value = nan}, "initial_accumulator_value", "nan"},
      {{.name = "sparse_adam", .weight_decay = 0.1}, "weight_decay", "has no weight_decay"},
      {{.name = "sparse_adam", .beta1 = 1}, "beta1", "beta1 = 1"},
      {{.name = "radam", .amsgrad = true}, "amsgrad", "one of adam, adamw"},
      {{.name = "rmsprop", .momentum = 0.9, .nesterov = true}, "nesterov", "has no nesterov"},
      {{.name = "rmsprop", .alpha = 1}, "alpha", "alpha = 1"},
      {{.name = "adadelta", .rho = 1}, "rho", "rho = 1"},
  };
  for (const auto& wrong : wrongs) {
    const auto made = make_optimizer(wrong.config, 4);
    ASSERT_FALSE(made) << wrong.key << " " << wrong.says;
    EXPECT_EQ(made.error().code, Code::InvalidArgument);
    EXPECT_EQ(made.error().where, "optimizer." + wrong.key);
    EXPECT_THAT(to_string(made.error()), HasSubstr(wrong.says));
    EXPECT_FALSE(made.error().fix.empty());
  }
}

TEST(Optimizer, TheEndsOfEachRangeAreAllowed) {
  EXPECT_TRUE(check({}));
  EXPECT_TRUE(check({.momentum = 0.999, .nesterov = true, .weight_decay = 10}));
  EXPECT_TRUE(check({.name = "adam", .beta1 = 0, .beta2 = 0, .eps = 1e-12}));
  EXPECT_TRUE(check({.name = "adamw", .eps = 1}));
}

TEST(Optimizer, ATableRefusesWhatWouldMoveEveryRow) {
  const auto refused_key = [](const OptimizerConfig& config) {
    const Status ok = check_for_table(config);
    return ok ? "" : ok.error().where;
  };
  for (const char* const name : {"sgd", "adagrad", "sparse_adam"})
    EXPECT_EQ(refused_key({.name = name}), "");
  for (const char* const name : {"adam", "adamw", "radam", "adadelta", "rmsprop"})
    EXPECT_EQ(refused_key({.name = name}), "optimizer.name");
  EXPECT_EQ(refused_key({.momentum = 0.9}), "optimizer.momentum");
  EXPECT_EQ(refused_key({.name = "adagrad", .weight_decay = 0.1}), "optimizer.weight_decay");
}

}  // namespace optimizer_test
}  // namespace paceline::optim
