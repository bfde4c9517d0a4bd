#include "paceline/parameter_server/quantization/norm_bound.h"

#include <cmath>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/finite.h"
#include "paceline/base/random.h"
#include "paceline/parameter_server/push/integrity.h"
#include "paceline/parameter_server/quantization/push_codec.h"
#include "paceline/parameter_server/shards.h"

namespace paceline::parameter_server::norm_bound_test {

struct CountingProcessor final : processing::SerialProcessor {
  void run_any(processing::AnyKernel kernel, const processing::Launch& launch) override {
    ++launches;
    SerialProcessor::run_any(kernel, launch);
  }
  int launches = 0;
};

// The push of a gradient in which one row and one column are far larger than the others.
struct NormBound : ::testing::TestWithParam<CompressionSpec> {
  static constexpr std::size_t kBuffer = 3, kRows = 96, kColumns = 100, kBias = 50;

  NormBound() {
    std::vector<float> gradient(layout.count);
    for (float& value : gradient) value = static_cast<float>(2 * rng.unit() - 1);
    for (std::size_t c = 0; c < kColumns; ++c) gradient[kBuffer + 7 * kColumns + c] *= 300;
    for (std::size_t r = 0; r < kRows; ++r) gradient[kBuffer + r * kColumns + 5] *= 10;
    norm = std::sqrt(sum_of_squares(gradient));
    encode_push(processing::serial_processor(), layout.pieces, 1, gradient, bytes->bytes());
  }
  Status check() {
    return check_values(processor, values, parts, norm, BufferContent::Differences);
  }

  Rng rng{1};
  std::vector<Tensor> tensors{
      {"mean", {kBuffer}, TensorKind::Buffer}, {"weight", {kRows, kColumns}}, {"bias", {kBias}}};
  std::vector<ShardPart> parts = parts_in(tensors, 0, kBuffer + kRows * kColumns + kBias);
  ShardLayout layout{GetParam(), parts, ShardLayout::Direction::Push};
  MutablePayload bytes = HeapPool().take(layout.size);
  Payload payload = bytes;
  DenseValues values{payload, layout.pieces};
  double norm = 0;
  CountingProcessor processor;
};

TEST_P(NormBound, TheCheckDoesNotDecodeAHealthyPush) {
  EXPECT_TRUE(check());
  EXPECT_EQ(processor.launches, 0);
}

TEST_P(NormBound, TheCheckOfADamagedPushAgreesWithItsDecodedValues) {
  int corrupt = 0;
  for (int trial = 0; trial < 1500; ++trial) {
    // Each float and each bfloat16 has its exponent in an odd byte.
    std::byte& byte = bytes->bytes()[(rng.next() % layout.size) | 1U];
    const std::byte before = std::exchange(byte, static_cast<std::byte>(rng.next() | 0x40U));
    const double decoded = optim::measure(processor, values.alone(), parts).trained;
    EXPECT_FALSE(bound_squares(values).trained < decoded);
    const bool is_intact = check_values(processor, values.alone(), parts, norm).has_value();
    EXPECT_EQ(check().has_value(), is_intact);
    corrupt += is_intact ? 0 : 1;
    byte = before;
  }
  EXPECT_GT(corrupt, 10);
}

INSTANTIATE_TEST_SUITE_P(Compressions, NormBound,
                         ::testing::Values(CompressionSpec{Compression::Int8},
                                           CompressionSpec{Compression::Int4},
                                           CompressionSpec{Compression::LowRank, 2}));

}  // namespace paceline::parameter_server::norm_bound_test
