#include "paceline/compression/compressor.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::compression {
namespace compressor_test {

struct Sent {
  std::vector<float> values;
  double bits = 0;  // for each value
};

Sent sent_by(Compression compression, const std::vector<float>& values) {
  std::vector<std::byte> bytes;
  compress(compression, values, bytes);
  EXPECT_LE(bytes.size(), max_size(values.size()));
  std::vector<float> again(values.size());
  EXPECT_TRUE(add_decompressed(compression, bytes, 1, again).empty());
  return {again, 8 * static_cast<double>(bytes.size()) / static_cast<double>(values.size())};
}

std::vector<float> laplacian(std::size_t count) {
  Rng rng(count);
  std::vector<float> values(count);
  for (float& value : values)
    value = static_cast<float>(std::log(1 - rng.unit()) * (rng.chance(1, 2) ? 1 : -1));
  return values;
}

TEST(Compressor, BFloat16LosesNothingOfMixedTypes) {
  std::vector<float> values = laplacian(4 * kBlock);
  round_to(Precision::BFloat16, std::span(values).first(3 * kBlock));
  std::fill_n(values.begin(), kBlock, 0.0F);
  const Sent sent = sent_by(Compression::BFloat16, values);
  EXPECT_EQ(sent.values, values);
  EXPECT_NEAR(sent.bits, (0 + 16 + 16 + 32) / 4.0, 0.1);
}

TEST(Compressor, Float16RoundsToEvenAtBothEndsOfItsRange) {
  std::vector<float> values{0x1p-25F, -0x3p-25F, 1 + 0x1p-11F, 1 + 0x3p-11F, 65519, -65520, 1e30F};
  round_to(Precision::Float16, values);
  EXPECT_EQ(values, (std::vector<float>{0, -0x1p-23F, 1, 1 + 0x1p-9F, 65504, -INFINITY, INFINITY}));
}

// The sanitizers watch this test.
TEST(Compressor, AcceptsAnyBytes) {
  Rng rng(1);
  for (unsigned i = 0; i < 1000; ++i) {
    std::vector<std::byte> bytes(rng.below(300));
    for (std::byte& each : bytes)
      each = static_cast<std::byte>(rng.chance(1, 1 + i % 7) ? rng.next() : 0);
    std::vector<float> sums(rng.below(5000));
    std::vector<Precision> types;
    widen(bytes, sums.size(), types);
    EXPECT_LE(add_decompressed(static_cast<Compression>(i % 2), bytes, 1, sums).size(),
              bytes.size());
  }
}

}  // namespace compressor_test
}  // namespace paceline::compression
