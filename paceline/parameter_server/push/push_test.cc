#include "paceline/parameter_server/push/push.h"

#include "paceline/core/sample_order.h"
#include "tests/fixtures/parameter_server/small_run.h"

namespace paceline::parameter_server {
namespace push_test {

using namespace core::testing;
using ::testing::ElementsAre;
using ::testing::FloatNear;
using ::testing::HasSubstr;
using ::testing::Pointwise;
using ::testing::SizeIs;

std::vector<Tensor> mixed_model() {
  return {{.name = "w", .shape = {20, 16}},
          {.name = "frozen", .shape = {9}, .kind = TensorKind::Frozen},
          {.name = "running_mean", .shape = {5}, .kind = TensorKind::Buffer},
          {.name = "b", .shape = {3}}};
}

protocol::OptimizerConfig momentum_and_decay() {
  protocol::OptimizerConfig optimizer = SmallRun::Options().optimizer;
  optimizer.momentum = 0.5;
  optimizer.weight_decay = 0.01;
  return optimizer;
}

// 33 samples as batches of 32 and 1, or as one, give the same model; and only its trained part
// feels momentum and decay.
TEST(PlainPush, EverySampleCountsTheSameWhoeverComputesIt) {
  PullSource source(mixed_model());
  SmallRun two(source, {.workers = 2, .servers = 3, .optimizer = momentum_and_decay()});
  SmallRun one(source, {.optimizer = momentum_and_decay()});
  for (int i = 0; i < 5; ++i) {
    two.superstep({32, 1});
    one.superstep({33});
  }
  const std::vector<float> parameters = two.parameters();
  EXPECT_THAT(parameters, Pointwise(FloatNear(1e-6F), one.parameters()));
  for (std::size_t i = 320; i < 329; ++i) EXPECT_EQ(parameters[i], 1) << "frozen";
  for (std::size_t i = 329; i < 334; ++i) EXPECT_GT(parameters[i], 0.4F) << "a running mean";
  EXPECT_LT(parameters[0], 0.9F);
}

TEST(PlainPush, ChanceInABatchDependsOnTheBatchAlone) {
  PullSource first(mixed_model());
  PullSource second(mixed_model());
  SmallRun(first, {.workers = 2}).superstep({8, 8});
  SmallRun alone(second, {});
  alone.superstep({8});
  alone.superstep({8});
  EXPECT_THAT(first.seeds, SizeIs(2));
  EXPECT_EQ(first.seeds, second.seeds);
}

TEST(PlainPush, AStepWithTwoServersTakesTenMessages) {
  PullSource source(mixed_model());
  SmallRun run(source, {.servers = 2});
  run.superstep({8});
  const std::uint64_t first = run.messages;
  run.superstep({8});
  run.superstep({8});
  EXPECT_EQ(run.messages - first, 2 * 10U);
}

TEST(PlainPush, LosesNothingWhenMessagesAreLost) {
  PullSource source(mixed_model());
  SmallRun calm(source, {.workers = 3, .servers = 2});
  SmallRun lossy(source, {.workers = 3, .servers = 2, .lost_of = 4});
  for (int i = 0; i < 30; ++i) {
    calm.superstep({8, 8, 5});
    lossy.superstep({8, 8, 5});
  }
  EXPECT_EQ(lossy.parameters(), calm.parameters());
}

// An exception, or an infinite gradient: that batch weighs nothing, the worker lives on, and says
// why.
TEST(PlainPush, ABatchThatFailsCostsOnlyItself) {
  PullSource source(mixed_model());
  SmallRun sound(source, {.workers = 1, .servers = 2});
  SmallRun run(source, {.workers = 2, .servers = 2});
  const core::SampleOrder order(3, 1000);
  sound.superstep({8});
  sound.parameters();
  source.breaks_at = {order.sample_at(8)};
  source.is_infinite_at = {order.sample_at(16)};
  run.superstep({8, 8});
  EXPECT_THAT(run.parameters(), ::testing::ContainerEq(sound.parameters()));
  run.superstep({8, 8});
  ASSERT_THAT(run.progress, SizeIs(4));
  EXPECT_THAT(run.progress[1].problem, HasSubstr("it broke"));
  EXPECT_THAT(run.progress[2].problem, ::testing::StartsWith("the gradient is not finite"));
  EXPECT_EQ(run.progress[3].problem, "");
  EXPECT_EQ((run.samples[{{1}, 2, 0}]), 0U);
  EXPECT_EQ((run.samples[{{1}, 2, 1}]), 8U);
  for (const float value : run.parameters()) EXPECT_TRUE(std::isfinite(value));
  source.breaks_at = {order.sample_at(32), order.sample_at(40)};
  const auto before = run.parameters();
  run.superstep({8, 8});
  EXPECT_EQ(run.parameters(), before) << "nothing to apply";
  EXPECT_EQ(run.servers[0]->version(), 3U) << "but it counts as a version";
}

TEST(Push, ARunWithACodeIsRefusedWhereThereAreNone) {
  HeapPool pool;
  const auto encoder = make_gradient_encoder({.coding = {"frc:s=1", 4, 1}, .pool = &pool}, nullptr);
  ASSERT_FALSE(encoder);
  EXPECT_THAT(to_string(encoder.error()), HasSubstr("the gradient code 'frc:s=1'"));
  EXPECT_FALSE(make_push_merger({.coding = {"frc:s=1", 4, 1}}, nullptr));
}

}  // namespace push_test
}  // namespace paceline::parameter_server
