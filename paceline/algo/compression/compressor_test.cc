#include "paceline/algo/compression/compressor.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::compression {
namespace compressor_test {

std::vector<float> sent_by(Compression compression, const std::vector<float>& values) {
  std::vector<std::byte> compressed(compressed_size(compression, values.size()));
  compress(compression, values, compressed);
  std::vector<float> again(values.size());
  decompress(compression, compressed, again);
  return again;
}

// Each number comes back as near as its bits allow. A block of int8 has 256 numbers.
TEST(Compressor, RoundsToTheNearest) {
  for (const std::size_t count : {2U, 255U, 256U, 257U, 5000U}) {
    Rng rng(count);
    std::vector<float> values(count);
    for (float& value : values) {
      value = static_cast<float>((rng.unit() - 0.5) * std::pow(10, 4 * rng.unit() - 3));
    }
    const std::vector<float> bf16 = sent_by(Compression::BFloat16, values);
    const std::vector<float> int8 = sent_by(Compression::Int8, values);
    for (std::size_t i = 0; i < count; ++i) {
      float largest = 0;
      for (std::size_t k = i / 256 * 256; k < std::min(count, (i / 256 + 1) * 256); ++k) {
        largest = std::max(largest, std::abs(values[k]));
      }
      EXPECT_LE(std::abs(bf16[i] - values[i]), std::abs(values[i]) / 256) << i;
      EXPECT_LE(std::abs(int8[i] - values[i]), largest / 127 * 0.5001F) << i;
    }
  }
}

}  // namespace compressor_test
}  // namespace paceline::compression
