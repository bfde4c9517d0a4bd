#include "paceline/core/ps/push/local_push.h"

#include <atomic>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/core/ps/push/model_trainer.h"
#include "paceline/core/ps/small_run.h"
#include "paceline/core/sample_order.h"

namespace paceline::core::ps {
namespace local_push_test {

using ::testing::FloatNear;
using ::testing::Pointwise;
using testing::PullSource;

const std::vector<Tensor> kModel = {{.name = "w", .shape = {6}},
                                    {.name = "frozen", .shape = {2}, .kind = TensorKind::Frozen},
                                    {.name = "mean", .shape = {2}, .kind = TensorKind::Buffer}};
constexpr std::uint64_t kFloats = 10;

class LocalPushTest : public ::testing::Test {
 protected:
  std::shared_ptr<PushMaker> maker(const optim::OptimizerConfig& optimizer) {
    return make_local_maker({.seed = 3,
                             .shards = {{0, "", 0, 4}, {1, "", 4, 6}},
                             .tensors = kModel,
                             .local = to_protocol(optimizer),
                             .pool = &pool_});
  }
  static std::vector<Payload> parameters(const std::vector<float>& all) {
    return {testing::payload_of({all.begin(), all.begin() + 4}),
            testing::payload_of({all.begin() + 4, all.end()})};
  }
  GradientComputed step(PushMaker& maker, std::uint64_t begin, std::uint64_t count, bool is_last,
                        std::vector<Payload> from = {}) {
    const Compute compute{.begin = begin,
                          .count = count,
                          .batch = 8,
                          .is_last = is_last,
                          .lr = 0.25F,
                          .parameters = std::move(from)};
    return maker.make(trainer_, compute, std::atomic<bool>(false));
  }
  static std::vector<float> change(const GradientComputed& computed) {
    std::vector<float> all;
    for (const PushPart& part : computed.parts) {
      all.insert(all.end(), floats(part.payload).begin(), floats(part.payload).end());
    }
    return all;
  }

  HeapPool pool_;
  PullSource source_{kModel};
  ModelTrainer trainer_{source_, 1000};
};

// The same steps with a plain loop: a change is what they sum up to.
TEST_F(LocalPushTest, PushesWhatItsStepsHaveChanged) {
  const auto local = maker({.momentum = 0.5});
  std::vector<float> model(kFloats, 1), velocity(kFloats), gradient(kFloats);
  ModelTrainer reference(source_, 1000);
  for (int round = 0; round < 2; ++round) {
    const std::vector<float> before = model;
    GradientComputed pushed;
    for (std::uint64_t i = 0; i < 3; ++i) {
      const std::uint64_t begin = 100 * static_cast<std::uint64_t>(round) + 8 * i;
      const std::uint64_t count = i == 2 ? 4 : 8;  // the last batch is short, and moves half as far
      pushed =
          step(*local, begin, count, i == 2, i == 0 ? parameters(before) : std::vector<Payload>());
      const std::span<float> into(gradient);
      const std::atomic<bool> cancelled = false;
      const std::span<const float> from(model);
      ASSERT_TRUE(reference.compute_gradient({3, begin, count, cancelled}, {&from, 1}, {&into, 1}));
      for (std::size_t p = 0; p < kFloats; ++p) {
        if (p >= 8) {
          model[p] -= gradient[p];
        } else if (p < 6) {
          velocity[p] = 0.5F * velocity[p] + gradient[p];
          model[p] -= 0.25F * (i == 2 ? 0.5F : 1) * velocity[p];
        }
      }
    }
    EXPECT_EQ(pushed.samples, 20U);
    std::vector<float> expected;
    for (std::size_t p = 0; p < kFloats; ++p) expected.push_back(before[p] - model[p]);
    EXPECT_THAT(change(pushed), Pointwise(FloatNear(1e-5F), expected));
    EXPECT_EQ(expected[6], 0);  // frozen
  }
}

TEST_F(LocalPushTest, ABatchThatFailsLeavesWhatWasMadeBefore) {
  const auto local = maker({});
  step(*local, 0, 8, false, parameters(std::vector<float>(kFloats, 1)));
  source_.breaks_at = {SampleOrder(3, 1000).sample_at(8)};
  EXPECT_EQ(step(*local, 8, 8, false).problem, "it broke");
  const GradientComputed pushed = step(*local, 0, 0, true);
  EXPECT_EQ(pushed.samples, 8U);
  EXPECT_EQ(change(pushed).size(), kFloats);
}

TEST_F(LocalPushTest, WithoutAnyGoodBatchThePushIsEmpty) {
  const auto local = maker({});
  source_.is_infinite_at = {SampleOrder(3, 1000).sample_at(0)};
  const GradientComputed pushed =
      step(*local, 0, 8, true, parameters(std::vector<float>(kFloats, 1)));
  EXPECT_EQ(pushed.samples, 0U);
  EXPECT_NE(pushed.problem, "");
  for (const PushPart& part : pushed.parts) EXPECT_EQ(part.payload, nullptr);
}

TEST_F(LocalPushTest, AnUnknownOptimizerEndsTheWorker) {
  EXPECT_THAT(step(*maker({.name = "sgdd"}), 0, 8, true).error, ::testing::HasSubstr("sgdd"));
}

// The worker takes a declined batch back, so nothing of it may be pushed.
TEST_F(LocalPushTest, EveryMakerPassesOnThatTheTrainerDeclines) {
  class Ended final : public Trainer {
    const TrainerInfo& info() const override { return info_; }
    void initial_parameters(std::span<float>) override {}
    Result<BatchResult> compute_gradient(const BatchRequest& batch, ConstShards, Shards) override {
      return local_step(batch, 0);
    }
    Status reset_optimizer(const LocalOptimizer&) override { return {}; }
    void load_model(Shards) override {}
    Result<BatchResult> local_step(const BatchRequest&, float) override {
      return BatchResult{.is_declined = true};
    }
    void read_model(Shards) override {}
    Payload read_optimizer() override { return nullptr; }
    void write_optimizer(const Payload&) override {}
    TrainerInfo info_;
  } ended;
  const Compute compute{.count = 8, .parameters = parameters(std::vector<float>(kFloats))};
  for (const auto& each : {maker({}), *make_push_maker({.pool = &pool_}, nullptr)}) {
    const GradientComputed computed = each->make(ended, compute, std::atomic<bool>(false));
    EXPECT_EQ(computed.declined, 8U);
    EXPECT_THAT(computed.parts, ::testing::IsEmpty());
  }
}

}  // namespace local_push_test
}  // namespace paceline::core::ps
