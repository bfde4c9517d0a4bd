#include "paceline/parameter_server/ahead/ahead_steps.h"

#include <array>
#include <optional>
#include <vector>

#include <gmock/gmock.h>

#include "paceline/base/random.h"

namespace paceline::parameter_server {
namespace ahead_steps_test {

using ::testing::ElementsAre;

// Has one weight. Its next gradient is whatever the test says.
struct OneWeight final : Trainer {
  const TrainerInfo& info() const override { return about; }
  void initial_parameters(std::span<float> /*parameters*/) override {}
  Result<BatchResult> compute_gradient(const BatchRequest& /*batch*/, ConstShards parameters,
                                       Shards gradient) override {
    seen.push_back(parameters[0][0]);
    if (!next) return invalid("no gradient");
    gradient[0][0] = *next;
    return BatchResult{.loss = *next, .hyperparameters = groups, .reduction = {.weight = tokens}};
  }

  TrainerInfo about;
  std::optional<float> next;
  std::optional<double> tokens;
  std::vector<protocol::Hyperparameters> groups;
  std::vector<float> seen;
};

// Each sample's gradient moves the prediction by its own value.
struct AheadStepsTest : ::testing::Test {
  core::Compute weights(float value, Version version) {
    return {.parameters = {copy_of(std::as_bytes(std::span(&value, 1)), pool)},
            .heads = {{.version = version}}};
  }
  void run(const core::Compute& pass, std::optional<float> gradient) {
    trainer.next = gradient;
    steps.add(carry_out(pass, trainer, std::atomic<bool>(false)));
  }
  void compute(std::uint64_t samples, std::optional<float> gradient) {
    run(steps.pass({0, samples}, samples), gradient);
  }
  core::GradientComputed close() {
    core::GradientComputed computed =
        steps.close({}, make_plain_encoder(options), true).run().computed;
    closed = steps.take_closed();
    return computed;
  }
  // Pushes a gradient of 1, for one sample at the weight 100.
  void SetUp() override {
    core::Compute first = weights(100, 5);
    first.count = 1;
    run(steps.open(first, terms), 1);
    close();
  }

  HeapPool pool;
  EncoderOptions options{.shards = {{.count = 1}}, .tensors = {{"weight", {1}}}, .pool = &pool};
  protocol::Lookahead terms{
      .max_missing = 4, .step_size = 16, .lr = 32, .optimizers = {OptimizerConfig{}}};
  OneWeight trainer;
  AheadSteps steps{options};
  AheadSteps::Closed closed;
};

TEST_F(AheadStepsTest, EachPassSeesThePulledWeightsAndAllGradientsThatTheyLack) {
  EXPECT_TRUE(closed.begins_next);
  EXPECT_EQ(closed.earlier_weights, std::nullopt);
  compute(1, 2);
  compute(1, 4);
  steps.release(weights(50, 9), terms);
  EXPECT_EQ(floats(close().parts[0].payload)[0], 3);
  EXPECT_EQ(closed.earlier_weights, 5U);
  compute(1, 0);
  EXPECT_THAT(trainer.seen, ElementsAre(100, 99, 97, 44));
}

TEST_F(AheadStepsTest, APushHasTheMeanRateOfItsPasses) {
  trainer.groups = {{1, OptimizerConfig{}}};
  compute(1, 1);
  trainer.groups[0].rate = 0.5F;
  compute(3, 1);
  steps.release(weights(0, 6), terms);
  EXPECT_EQ(close().hyperparameters.at(0).rate, 0.625F);
}

TEST_F(AheadStepsTest, StopsWhenMoreThanTheBoundIsMissing) {
  compute(3, 1);
  EXPECT_TRUE(steps.may_compute());
  compute(2, 1);
  EXPECT_FALSE(steps.may_compute());
  steps.release(weights(0, 6), terms);
  close();
  EXPECT_FALSE(closed.begins_next);
}

TEST_F(AheadStepsTest, ALeaseWithoutTermsEndsIt) {
  compute(1, 1);
  steps.release(weights(0, 6), std::nullopt);
  close();
  EXPECT_FALSE(closed.begins_next);
  EXPECT_FALSE(steps.is_open());
}

TEST_F(AheadStepsTest, AFailedPassEndsTheStepAndKeepsItsEarlierGradients) {
  compute(1, 2);
  compute(2, std::nullopt);
  EXPECT_FALSE(steps.may_compute());
  steps.release(weights(0, 6), terms);
  const core::GradientComputed push = close();
  EXPECT_EQ(push.samples, 1U);
  EXPECT_EQ(closed.samples, 3U);
  EXPECT_EQ(floats(push.parts[0].payload)[0], 2);
  EXPECT_NE(push.problem, "");
}

TEST_F(AheadStepsTest, ASkippedPassDoesNotOverwriteTheBuffers) {
  options.tensors.front().kind = TensorKind::Buffer;
  steps = AheadSteps(options);
  SetUp();
  trainer.tokens = 1;
  compute(1, 7);
  trainer.tokens = 0;
  compute(1, 0);
  steps.release(weights(0, 6), terms);
  EXPECT_EQ(floats(close().parts[0].payload)[0], 7);
}

TEST_F(AheadStepsTest, APushIsTheMeanOverAllTokensOfItsPasses) {
  Rng rng(1);
  terms.max_missing = 1000;
  for (int push = 0; push < 50; ++push) {
    double sum = 0;
    double tokens = 0;
    for (std::uint64_t passes = 1 + rng.below(4); passes > 0; --passes) {
      const auto gradient = static_cast<float>(rng.unit());
      const auto own = static_cast<double>(1 + rng.below(100));
      trainer.tokens = own;
      sum += own * static_cast<double>(gradient);
      tokens += own;
      compute(1 + rng.below(3), gradient);
    }
    steps.release(weights(0, 6), terms);
    const core::GradientComputed mean = close();
    EXPECT_NEAR(floats(mean.parts[0].payload)[0], sum / tokens, 1e-6);
    EXPECT_NEAR(mean.loss.value_or(0), sum / tokens, 1e-6);
    EXPECT_EQ(mean.reduction.weight, tokens);
  }
}

}  // namespace ahead_steps_test
}  // namespace paceline::parameter_server
