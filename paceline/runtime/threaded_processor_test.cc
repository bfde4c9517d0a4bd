#include "paceline/runtime/threaded_processor.h"

#include <cstring>
#include <thread>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/kernels/floats.h"
#include "paceline/optim/prediction.h"
#include "paceline/parameter_server/quantization/pull_codec.h"
#include "paceline/parameter_server/quantization/push_codec.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/processing/tensor_list.h"

namespace paceline::runtime::threaded_processor_test {

using parameter_server::ShardLayout;

// It is large enough for three threads and for streamed outputs. No size is a multiple of a vector.
const std::vector<Tensor> kTensors{{"variance", {37}, TensorKind::Buffer},
                                   {"weight", {1501, 703}},
                                   {"bias", {1501}},
                                   {"frozen", {19, 5}, TensorKind::Frozen}};

std::vector<float> noise(kernels::Word seed) {
  std::vector<float> values(float_count(kTensors));
  for (std::size_t i = 0; i < values.size(); ++i)
    values[i] = static_cast<float>(kernels::random_word(seed, i)) * 0x1p-31F - 1;
  return values;
}

// Takes a gradient from a script to the servers and new weights back. Returns all results' bytes.
std::vector<std::byte> one_step(processing::Processor& processor, Compression type) {
  std::vector<std::byte> results;
  const auto keep = [&](const auto& values) {
    const auto bytes = std::as_bytes(std::span(values));
    results.insert(results.end(), bytes.begin(), bytes.end());
  };
  static const std::vector<float> kNoise = noise(1);
  const std::size_t size = kNoise.size();
  const auto parts = parameter_server::parts_in(kTensors, 0, size);

  std::vector<float> model = kNoise;
  const processing::TensorView tensor[] = {{.values = model.data(), .count = size}};
  processing::Vector gradient = processor.allocate(size);
  const std::span<float> shards[] = {gradient.span().first(70'001),
                                     gradient.span().subspan(70'001)};
  keep(std::vector{processing::gather(processor, tensor, shards, 0.3F).front().squares});

  const ShardLayout layout({type, 3}, parts, ShardLayout::Direction::Push);
  std::vector<std::byte> push(layout.size);
  processing::Vector residual = processor.allocate(size);
  EXPECT_TRUE(parameter_server::encode_push(processor, layout.pieces, 7, gradient.span(), push,
                                            {kNoise, residual.span()}));
  keep(residual.span());

  optim::Mean mean(size, 1.5F);
  mean.add(push, layout.pieces, 0.5F);
  mean.add(kNoise, 1);
  keep(std::vector{optim::measure(processor, mean, parts).trained});
  const optim::OptimizerConfig adamw[] = {{.name = "adamw", .weight_decay = 0.1}};
  auto optimizer = optim::ShardOptimizer::make(adamw, size, parts, processor).value();
  processing::Vector snapshot = processor.allocate(size);
  optimizer.begin(0.01F, 1, {}, {}, {.gradient_scale = 0.7F});
  optimizer.move(0, model, mean, snapshot.span());
  EXPECT_EQ(std::memcmp(model.data(), snapshot.data(), size * sizeof(float)), 0);

  const parameter_server::PullCodec codec({type, 3}, parts, processor);
  std::vector<std::byte> pull(codec.size());
  std::vector<float> view = kNoise;
  EXPECT_TRUE(codec.encode_difference(7, model, view, pull));
  codec.decode(pull, kNoise, gradient.span());
  keep(std::vector{processing::scatter(processor, tensor, shards).front().checksum});
  EXPECT_TRUE(model == view);
  keep(model);
  return results;
}

TEST(ThreadedProcessor, GivesTheBitsOfOneThreadWithoutVectors) {
  processing::SerialProcessor baseline(InstructionSet::Baseline);
  ThreadedProcessor threaded(3);
  for (const Compression type : {Compression::Int4, Compression::LowRank})
    EXPECT_TRUE(one_step(threaded, type) == one_step(baseline, type));
}

TEST(ThreadedProcessor, ServesSeveralCallersAtOnce) {
  ThreadedProcessor processor(3);
  const auto fill_and_check = [&](float value) {
    std::vector<float> values(float_count(kTensors));
    processing::fill(processor, values, value);
    EXPECT_TRUE(values == std::vector<float>(values.size(), value));
  };
  const std::jthread other(fill_and_check, 1.0F);
  fill_and_check(2);
}

TEST(ThreadedProcessor, TakesTheCoresThatTheWorkersLeaveFree) {
  const HostCores host{.cores = 16, .workers = 4, .servers = 2};
  EXPECT_EQ(processor_threads(Role::Worker, host), 4U);
  EXPECT_EQ(processor_threads(Role::Server, host), 6U);
  EXPECT_EQ(processor_threads(Role::Server, {.cores = 2, .workers = 1, .servers = 1}), 2U);
  EXPECT_EQ(processor_threads(Role::Server, {.cores = 2, .workers = 8, .servers = 2}), 1U);
  EXPECT_EQ(processor_threads(Role::Server, {.cores = 256, .workers = 0, .servers = 1}), 16U);
}

}  // namespace paceline::runtime::threaded_processor_test
