#include <cmath>
#include <numeric>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/parameter_server/quantization/pull_codec.h"
#include "paceline/parameter_server/quantization/pull_decoder.h"
#include "paceline/parameter_server/quantization/push_codec.h"
#include "paceline/parameter_server/quantization/quantized_push.h"
#include "paceline/parameter_server/shards.h"
#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fixtures/parameter_server/decoded_push.h"
#include "tests/fuzz/parameter_server/shard_codec_fuzz_target.h"

// The simulator tests pulls under faults (sim/quantization_test.cc).
namespace paceline::parameter_server::quantization_test {

using fixtures::decode_push;
using processing::serial_processor;
using ::testing::FloatNear;
using ::testing::Pointwise;

constexpr std::size_t kFloats = 303;

constexpr auto kPush = ShardLayout::Direction::Push;

std::vector<float> decoded_values(const ShardLayout& layout, std::span<const std::byte> bytes) {
  optim::Mean mean(layout.count, 1);
  mean.add(bytes, layout.pieces, 1);
  std::vector<float> values(layout.count);
  optim::store(serial_processor(), mean, values);
  return values;
}

// A trainer whose gradient the test sets. It first announces a wrong gradient, and withdraws that.
struct Quantization : ::testing::Test, Trainer {
  Quantization() {
    Rng rng(1);
    for (float& value : values) value = static_cast<float>(2 * rng.unit() - 1);
  }

  const TrainerInfo& info() const override { return model; }
  void initial_parameters(std::span<float>) override {}
  Result<BatchResult> compute_gradient(const BatchRequest& batch, ConstShards,
                                       Shards gradient) override {
    std::iota(gradient[0].begin(), gradient[0].end(), 1.0F);
    batch.on_final(3);
    batch.on_final(kFloats);
    std::ranges::copy(values, gradient[0].begin());
    batch.on_final(100);
    return BatchResult{};
  }

  // Returns the gradient as the server decodes it. It is empty if the worker sends none.
  std::vector<float> push(Compression type = Compression::Int4, bool has_feedback = true) {
    const core::Compute compute{
        .count = 1,
        .parameters = {pool.take(kFloats * sizeof(float))},
        .heads = {{.push_compression = {type}, .push_has_feedback = has_feedback}},
        .encoder = encoder};
    const core::PushPart part = carry_out(compute, *this, false).parts.at(0);
    pushed_bytes = size_of(part.payload);
    const Payload decoded = decode_push(part.compression, part.payload, parts).value();
    return {floats(decoded).begin(), floats(decoded).end()};
  }

  HeapPool pool;
  TrainerInfo model{{{"variance", {3}, TensorKind::Buffer}, {"weight", {10, 20}}, {"bias", {100}}}};
  std::vector<protocol::Shard> shards{{.count = kFloats}};
  std::vector<ShardPart> parts = parts_in(model.tensors, 0, kFloats);
  std::shared_ptr<GradientEncoder> encoder =
      make_gradient_encoder({.shards = shards, .tensors = model.tensors, .pool = &pool}, nullptr)
          .value();
  std::vector<float> values = std::vector<float>(kFloats);
  std::size_t pushed_bytes = 0;
};

TEST_F(Quantization, TheRoundingErrorsOfPushesDoNotAddUp) {
  for (const auto& [type, bits] : {std::pair(Compression::Int4, 4U), {Compression::Int8, 8U}}) {
    std::vector<float> error(kFloats);
    for (int step = 0; step < 50; ++step) {
      const std::vector<float> decoded = push(type);
      for (std::size_t i = 0; i < kFloats; ++i) error[i] += decoded[i] - values[i];
    }
    EXPECT_THAT(error, ::testing::Each(FloatNear(0, 1.3F / static_cast<float>(1U << bits))));
    EXPECT_EQ(error[0], 0) << "a buffer is exact";
    const std::size_t scales = 32 + 104;
    EXPECT_EQ(pushed_bytes, 3 * 4 + scales + 3 * (4 + 16 * bits));
  }
}

TEST_F(Quantization, WithoutFeedbackAPushDoesNotDependOnEarlierOnes) {
  const std::vector<float> first = push(Compression::Int4, false);
  EXPECT_THAT(first, Pointwise(FloatNear(1.0F / 14), values));
  EXPECT_EQ(push(Compression::Int4, false), first);
}

TEST(ShardLayout, LowRankServesConvolutionsAndLongVectorsButNoThinTensors) {
  using enum kernels::Encoding;
  const std::pair<Tensor, kernels::Encoding> cases[] = {
      {{"convolution", {96, 48, 3, 3}}, LowRank},
      {{"model", {10'000}}, LowRank},
      {{"bias", {4096}}, Int4},
      {{"lora", {8, 4096}}, Int4},
      {{"mean", {64, 64}, TensorKind::Buffer}, Float32}};
  for (const auto& [tensor, type] : cases) {
    const ShardLayout layout({Compression::LowRank, 4}, parts_in({&tensor, 1}, 0, tensor.size()),
                             kPush);
    ASSERT_EQ(layout.pieces.size(), 1U) << tensor.name;
    EXPECT_EQ(layout.pieces[0].encoding, type) << tensor.name;
    EXPECT_EQ(layout.size < 4 * tensor.size() / 20, type == LowRank) << tensor.name;
  }
}

// One channel of each axis in turn is large. The shard begins and ends within a row.
TEST_F(Quantization, ALargeChannelDoesNotRoundTheOthersToZero) {
  constexpr std::size_t kCut = 5;
  const std::vector<std::uint64_t> shapes[] = {{300}, {64, 16}, {600, 1000}, {16, 3, 5, 5}};
  Rng rng(1);
  for (const auto& shape : shapes) {
    const Tensor tensors[] = {{"weight", shape}};
    const std::size_t end = tensors[0].size() - kCut;
    const ShardLayout layout({Compression::Int4}, parts_in(tensors, kCut, end), kPush);
    std::size_t stride = tensors[0].size();
    for (const std::uint64_t side : shape) {
      stride /= side;
      const auto factor = [&](std::size_t i) {
        return (kCut + i) / stride % side == side / 2 ? 1e5 : 1;
      };
      std::vector<float> gradient(layout.count);
      for (std::size_t i = 0; i < gradient.size(); ++i)
        gradient[i] = static_cast<float>(factor(i) * (1 + rng.unit()));
      std::vector<std::byte> bytes(layout.size);
      ASSERT_TRUE(encode_push(serial_processor(), layout.pieces, 0, gradient, bytes));
      const std::vector<float> decoded = decoded_values(layout, bytes);
      for (std::size_t i = 0; i < gradient.size(); ++i)
        ASSERT_NEAR(decoded[i] / gradient[i], 1, 0.35) << "axis of " << side << ", value " << i;
    }
  }
}

TEST_F(Quantization, NeitherASpikeNorANaNReachesTheNextPush) {
  const std::vector<float> usual = values;
  for (const float factor : {1e6F, NAN}) {
    for (float& value : values) value *= factor;
    EXPECT_EQ(push().empty(), std::isnan(factor));
    values = usual;
    EXPECT_THAT(push(), Pointwise(FloatNear(0.15F), usual));
  }
}

TEST_F(Quantization, ATensorWithoutAGradientKeepsItsResidual) {
  const ShardLayout layout({Compression::Int4}, parts, kPush);
  const std::vector<float> zeros(kFloats);
  std::vector<float> next_residual = values;
  std::vector<std::byte> bytes(layout.size, std::byte{1});
  ASSERT_TRUE(
      encode_push(serial_processor(), layout.pieces, 0, zeros, bytes, {values, next_residual}));
  EXPECT_EQ(next_residual, values);
  EXPECT_EQ(decoded_values(layout, bytes), zeros);
}

TEST_F(Quantization, AViewKeepsBuffersAndInfiniteMasksExact) {
  std::vector<float> view(kFloats, 1);
  values[0] = 1e-9F;
  view[5] = values[5] = -INFINITY;
  std::vector<float> decoded = view;
  const PullCodec codec({Compression::Int4}, parts);
  std::vector<std::byte> bytes(codec.size());
  ASSERT_TRUE(codec.encode_difference(0, values, view, bytes));
  codec.decode(bytes, decoded, decoded);
  EXPECT_EQ(decoded, view);
  EXPECT_EQ(decoded[0], 1e-9F);
  EXPECT_THAT(decoded, Pointwise(FloatNear(2.0F / 14), values));
}

TEST_F(Quantization, PayloadsOfAWrongSizeOrBaseAreRefused) {
  EXPECT_FALSE(decode_push({Compression::Int4}, pool.take(8), parts));
  core::Outputs outputs;
  core::Outbox out;
  out.begin({}, outputs);
  PullDecoder decoder(out, pool, model.tensors, shards);
  const auto decodes = [&](std::uint64_t process, std::uint64_t base, std::size_t size) {
    const protocol::Parameters head{
        .format = {false, {Compression::Int4}, process, base + 1, base}};
    return decoder.decode(0, head, copy_of(std::vector<std::byte>(size), pool)) != nullptr;
  };
  const std::size_t size = PullCodec({Compression::Int4}, parts).size();
  EXPECT_FALSE(decodes(1, 0, size));
  EXPECT_TRUE(decodes(1, 0, kFloats * sizeof(float)));
  EXPECT_FALSE(decodes(1, 1, size - 1));
  EXPECT_FALSE(decodes(1, 2, size)) << "a difference was lost";
  EXPECT_FALSE(decodes(2, 1, size)) << "the server has restarted";
  EXPECT_EQ(outputs.size(), 4U) << "each failure asks for a whole view";
  EXPECT_TRUE(decodes(1, 1, size));
}

TEST(ShardCodecs, SurviveTheFuzzersCorpus) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/shard_codec_fuzz", 300,
                                       fuzzing::fuzz_shard_codec);
}

}  // namespace paceline::parameter_server::quantization_test
