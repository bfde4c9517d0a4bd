#include "paceline/compression/compressor.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/kernels/floats.h"

namespace paceline::compression {
namespace compressor_test {

TEST(Compressor, LosesNothingAndSkipsBlocksOfZeros) {
  Rng rng(1);
  std::vector<float> values(3 * kBlock + 5);
  for (float& value : values) value = static_cast<float>(std::log(1 - rng.unit()));
  std::fill_n(values.begin() + kBlock, kBlock, 0.0F);
  std::vector<std::byte> bytes;
  compress(values, bytes);
  EXPECT_EQ(bytes.size(), 4 + sizeof(float) * (values.size() - kBlock));
  std::vector<float> again(values.size());
  EXPECT_TRUE(add_decompressed(bytes, 1, again).empty());
  EXPECT_EQ(again, values);
}

TEST(Compressor, Float16RoundsToEvenAtBothEndsOfItsRange) {
  std::vector<float> values{0x1p-25F, -0x3p-25F, 1 + 0x1p-11F, 1 + 0x3p-11F, 65519, -65520, 1e30F};
  for (float& value : values) value = kernels::from_float16(kernels::to_float16(value));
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
    EXPECT_LE(add_decompressed(bytes, 1, sums).size(), bytes.size());
  }
}

}  // namespace compressor_test
}  // namespace paceline::compression
