#include <bit>
#include <cmath>
#include <numbers>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/optim/mean.h"
#include "paceline/parameter_server/quantization/push_codec.h"

namespace paceline::parameter_server::low_rank_test {

using kernels::kSignTile;
using processing::serial_processor;
using Floats = std::vector<float>;

constexpr TensorShape kShape{45, 70};  // Neither a factor nor the last tile is whole.
constexpr double kSignsError = std::numbers::pi / 2 - 1;

Floats noise(std::size_t count, std::uint64_t seed = 1) {
  Rng rng(seed);
  Floats values(count);
  for (float& value : values) value = static_cast<float>(2 * rng.unit() - 1);
  return values;
}

struct LowRankFormat {
  TensorShape shape;
  std::uint32_t rank = 0;
  bool has_scales = false;

  std::vector<kernels::Piece> pieces() const {
    return {{kernels::Encoding::LowRank, shape.rows, shape.columns, rank, has_scales}};
  }
};

Floats round_trip(const LowRankFormat& format, std::uint32_t seed, const Floats& values) {
  const std::vector<kernels::Piece> pieces = format.pieces();
  std::vector<std::byte> bytes(pieces[0].size());
  EXPECT_TRUE(encode_push(serial_processor(), pieces, seed, values, bytes));
  optim::Mean mean(values.size(), 1);
  mean.add(bytes, pieces, 1);
  Floats decoded(values.size());
  optim::store(serial_processor(), mean, decoded);
  return decoded;
}

// Returns the squared error, relative to the squared norm. It skips the first row and column.
double error_of(const Floats& decoded, const Floats& values) {
  double error = 0;
  double norm = 0;
  for (std::size_t i = kShape.columns; i < values.size(); ++i) {
    if (i % kShape.columns == 0) continue;
    error += std::pow(decoded[i] - values[i], 2);
    norm += std::pow(values[i], 2);
  }
  return error / norm;
}

// The orthonormal Hadamard transform, by its definition.
std::vector<double> by_definition(const std::vector<double>& block) {
  std::vector<double> result(128);
  for (unsigned i = 0; i < 128; ++i) {
    for (unsigned j = 0; j < 128; ++j)
      result[i] += (std::popcount(i & j) % 2 == 0 ? block[j] : -block[j]) / std::sqrt(128.0);
  }
  return result;
}

TEST(Signs, AgreeWithTheDefinition) {
  const Floats values = noise(kSignTile);
  std::vector<kernels::Byte> bytes(kernels::signs_size(kSignTile));
  Floats decoded(kSignTile);
  Floats flips(kernels::kSignFlips);
  kernels::draw_flips(7, flips.data());
  kernels::encode_signs(flips.data(), values.data(), kSignTile, bytes.data());
  kernels::decode_signs(flips.data(), bytes.data(), kSignTile, decoded.data());

  const auto flipped = [&](std::vector<double> block, std::size_t round) {
    for (std::size_t i = 0; i < 128; ++i) block[i] *= static_cast<double>(flips[128 * round + i]);
    return block;
  };
  for (std::size_t lane = 0; lane < 8; ++lane) {
    std::vector<double> block;
    for (std::size_t i = 0; i < 128; ++i) block.push_back(values[8 * i + lane]);
    block = by_definition(flipped(by_definition(flipped(block, 0)), 1));
    double squares = 0;
    double magnitudes = 0;
    for (const double value : block) {
      squares += value * value;
      magnitudes += std::abs(value);
    }
    for (double& value : block) value = std::copysign(squares / magnitudes, value);
    block = flipped(by_definition(flipped(by_definition(block), 1)), 0);
    for (std::size_t i = 0; i < 128; ++i) ASSERT_NEAR(decoded[8 * i + lane], block[i], 0.01);
  }
}

// In the sparse matrix, each block has one value that dominates another.
TEST(LowRank, TheMeanOverSeedsIsTheMatrix) {
  constexpr std::uint32_t kSeeds = 300;
  Floats sparse(kShape.size());
  for (std::size_t i = 0; i < 16; ++i) sparse[75 + i] = i < 8 ? 2 : 1;
  for (const Floats& values : {noise(kShape.size()), sparse}) {
    for (const LowRankFormat& format : {LowRankFormat{kShape}, {kShape, 4, true}}) {
      Floats mean(values.size());
      for (std::uint32_t seed = 0; seed < kSeeds; ++seed) {
        const Floats decoded = round_trip(format, seed, values);
        for (std::size_t i = 0; i < mean.size(); ++i) mean[i] += decoded[i] / kSeeds;
      }
      EXPECT_LT(error_of(mean, values), 2 * kSignsError / kSeeds) << "rank " << format.rank;
    }
  }
}

TEST(LowRank, TheFactorsTakeAMatrixOfLowRankAtAnyMagnitude) {
  const Floats left = noise(2 * kShape.rows, 1);
  const Floats right = noise(2 * kShape.columns, 2);
  for (const float magnitude : {1e-22F, 1.0F, 1e25F}) {
    Floats values;
    for (std::size_t r = 0; r < kShape.rows; ++r) {
      for (std::size_t c = 0; c < kShape.columns; ++c) {
        const float entry = left[2 * r] * right[2 * c] + left[2 * r + 1] * right[2 * c + 1];
        values.push_back(magnitude * entry);
      }
    }
    EXPECT_NEAR(error_of(round_trip({kShape, 0}, 1, values), values), kSignsError, 0.05);
    EXPECT_LT(error_of(round_trip({kShape, 4}, 1, values), values), 0.03);
  }
}

// Dependent directions must not count twice, or a view would move away from the weights.
TEST(LowRank, ASingleRowHasOneDirection) {
  for (std::uint32_t seed = 0; seed < 20; ++seed) {
    Floats values(kShape.size());
    std::ranges::copy(noise(kShape.columns, seed), &values[3 * kShape.columns]);
    EXPECT_LT(error_of(round_trip({kShape, 4}, seed, values), values), 0.03);
  }
}

TEST(LowRank, ScalesKeepTheNoiseOfALargeRowAndColumnFromTheOthers) {
  Floats values = noise(kShape.size());
  for (std::size_t c = 0; c < kShape.columns; ++c) values[c] *= 1000;
  for (std::size_t r = 0; r < kShape.rows; ++r) values[r * kShape.columns] *= 1000;
  std::fill_n(values.rbegin(), kShape.columns, 0.0F);
  for (const std::uint32_t rank : {0U, 4U}) {
    const Floats decoded = round_trip({kShape, rank, true}, 1, values);
    EXPECT_LT(error_of(decoded, values), 1) << "rank " << rank;
    EXPECT_NEAR(decoded.back(), 0, 1e-5) << "a row without a gradient";
  }
}

TEST(LowRank, KeepsZerosAndRefusesWhatIsNotFinite) {
  const LowRankFormat format{kShape, 4, true};
  Floats values(kShape.size());
  EXPECT_EQ(round_trip(format, 1, values), values);
  std::vector<std::byte> bytes(format.pieces()[0].size());
  for (const float bad : {NAN, -INFINITY, 3e38F}) {
    values[9] = bad;
    EXPECT_FALSE(encode_push(serial_processor(), format.pieces(), 1, values, bytes));
  }
}

}  // namespace paceline::parameter_server::low_rank_test
