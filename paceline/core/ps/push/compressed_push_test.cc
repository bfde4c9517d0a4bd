#include "paceline/core/ps/push/compressed_push.h"

#include <atomic>
#include <cmath>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/algo/compression/compressor.h"
#include "paceline/base/random.h"
#include "paceline/core/ps/shards.h"
#include "paceline/core/ps/small_run.h"

namespace paceline::core::ps {
namespace compressed_push_test {

std::vector<float> normal(std::size_t count, Rng& rng) {
  std::vector<float> values(count);
  for (float& value : values) {
    value = static_cast<float>(std::sqrt(-2 * std::log(1 - rng.unit())) *
                               std::cos(2 * 3.14159265 * rng.unit()));
  }
  return values;
}

double norm(const std::vector<float>& values) {
  double squares = 0;
  for (const float value : values) squares += double{value} * value;
  return std::sqrt(squares);
}

std::vector<float> sent_by(compression::Compressor& compressor, const std::vector<float>& values) {
  std::vector<std::byte> compressed(compressor.size());
  compressor.compress(values, compressed);
  std::vector<float> whole(values.size());
  compressor.decompress(compressed, 0, whole);
  for (const std::size_t size : {100U, 4096U}) {  // in pieces, as servers do
    std::vector<float> pieces(values.size());
    for (std::size_t first = 0; first < values.size(); first += size) {
      const std::size_t some = std::min(size, values.size() - first);
      compressor.decompress(compressed, first, std::span(pieces).subspan(first, some));
    }
    EXPECT_EQ(pieces, whole);
  }
  return whole;
}

// Each number comes back as near as its bits allow; a block of int8 has 256 of them.
TEST(Compressor, RoundsToTheNearest) {
  for (const std::size_t count : {2U, 255U, 256U, 257U, 5000U}) {
    Rng rng(count);
    std::vector<float> values(count);
    for (float& value : values) {
      value = static_cast<float>((rng.unit() - 0.5) * std::pow(10, 4 * rng.unit() - 3));
    }
    for (const Compression compression :
         {Compression::Float32, Compression::BFloat16, Compression::Int8}) {
      const auto compressor = compression::make_compressor(compression, count, {{1, count}});
      const std::vector<float> again = sent_by(*compressor, values);
      for (std::size_t i = 0; i < count; ++i) {
        float largest = 0;
        for (std::size_t k = i / 256 * 256; k < std::min(count, (i / 256 + 1) * 256); ++k) {
          largest = std::max(largest, std::abs(values[k]));
        }
        const float most = compression == Compression::Float32    ? 0
                           : compression == Compression::BFloat16 ? std::abs(values[i]) / 256
                                                                  : largest / 127 * 0.5001F;
        EXPECT_LE(std::abs(again[i] - values[i]), most)
            << compression::to_string(compression) << ", number " << i;
      }
    }
  }
}

// The variance of a batch norm may be tiny beside its neighbour's. Rounded to zero, or below, it
// would ruin the model.
TEST(Compressor, LeavesAllButMatricesAsTheyAre) {
  const std::vector<Tensor> tensors{
      {.name = "weight", .shape = {3, 3}},
      {.name = "running_var", .shape = {3}, .kind = TensorKind::Buffer},
      {.name = "proj", .shape = {2, 4}}};
  const auto compressor =
      compression::make_compressor(Compression::Int8, 20, matrices_in(tensors, 0, 20));
  std::vector<float> values(20, 1);
  values[9] = 1e-6F;
  values[10] = 1000;
  EXPECT_EQ(sent_by(*compressor, values), values);
  EXPECT_EQ(sent_by(*compressor, std::vector<float>(20)), std::vector<float>(20));
}

// The same small change again and again: a single one may be rounded to nothing, but all of them
// together arrive.
TEST(CompressedPush, WhatIsRoundedOffComesWithTheNextPush) {
  class Same final : public PushMaker {
   public:
    GradientComputed make(Trainer&, const Compute&, const std::atomic<bool>&) override {
      return {.samples = 1, .parts = {{testing::payload_of({1, 0.001F})}}};
    }
  };
  HeapPool pool;
  const std::vector<Tensor> tensors{{.name = "w", .shape = {1, 2}}};
  testing::PullSource source(tensors);
  ModelTrainer trainer(source, 1);
  const auto maker =
      make_compressed_maker(std::make_shared<Same>(), {.shards = {{0, "", 0, 2}},
                                                       .tensors = tensors,
                                                       .compression = Compression::Int8,
                                                       .pool = &pool});
  const auto compressor = compression::make_compressor(Compression::Int8, 2, {{1, 2}});
  float sum = 0;
  for (int i = 0; i < 1000; ++i) {
    const GradientComputed made = maker->make(trainer, {}, std::atomic<bool>(false));
    float values[2];
    compressor->decompress(made.parts[0].payload->bytes(), 0, values);
    sum += values[1];
  }
  EXPECT_NEAR(sum, 1, 0.01);
}

class LowRankCompression : public ::testing::Test {
 protected:
  static constexpr std::uint64_t kRows = 200;
  static constexpr std::uint64_t kColumns = 300;

  std::vector<float> sent(const std::vector<float>& values) {
    return sent_by(*compressor_, values);
  }

  Rng rng_{3};
  std::unique_ptr<compression::Compressor> compressor_ = compression::make_compressor(
      Compression::LowRank, 7 + kRows * kColumns + 5, {{7, 1}, {kRows, kColumns}, {5, 1}});
};

TEST_F(LowRankCompression, ThinMatricesTravelInBytes) {
  EXPECT_LT(compression::make_compressor(Compression::LowRank, 4000, {{4, 1000}})->size(), 4100U);
}

TEST_F(LowRankCompression, AMatrixOfLowRankArrivesWhole) {
  const std::vector<float> left = normal(kRows * 3, rng_);
  const std::vector<float> right = normal(kColumns * 3, rng_);
  std::vector<float> values = normal(7 + kRows * kColumns + 5, rng_);
  for (std::size_t i = 0; i < kRows; ++i) {
    for (std::size_t j = 0; j < kColumns; ++j) {
      float& value = values[7 + i * kColumns + j] = 0;
      for (std::size_t k = 0; k < 3; ++k) value += left[i * 3 + k] * right[j * 3 + k];
    }
  }
  EXPECT_LE(compressor_->size(), sizeof(float) * (50 + kRows * kColumns / 16));
  for (int push = 0; push < 3; ++push) {  // the later ones begin where the first one ended
    std::vector<float> missing = sent(values);
    for (std::size_t i = 0; i < values.size(); ++i) missing[i] = values[i] - missing[i];
    for (const std::size_t plain : {0U, 6U, 7U + 60'000U, 7U + 60'004U}) {
      EXPECT_EQ(missing[plain], 0) << plain;
    }
    EXPECT_LT(norm(missing), 0.02 * norm(values)) << push;
  }
}

// Of a matrix without any structure a push takes its share, and what is left out never grows
// beyond what a few pushes can carry.
TEST_F(LowRankCompression, WhatIsLeftOutArrivesInTheEnd) {
  const std::vector<float> same = normal(7 + kRows * kColumns + 5, rng_);
  std::vector<float> left_out(same.size());
  double most = 0;
  for (int push = 0; push < 100; ++push) {
    for (std::size_t i = 0; i < same.size(); ++i) left_out[i] += same[i];
    const std::vector<float> arrived = sent(left_out);
    for (std::size_t i = 0; i < same.size(); ++i) left_out[i] -= arrived[i];
    most = std::max(most, norm(left_out) / norm(same));
  }
  EXPECT_LT(most, 40);
}

TEST_F(LowRankCompression, ZerosStayZerosAndDoNotStopTheNextPush) {
  std::vector<float> values(7 + kRows * kColumns + 5);
  EXPECT_EQ(sent(values), values);
  values[7 + 5 * kColumns + 9] = 2;
  EXPECT_NEAR(sent(values)[7 + 5 * kColumns + 9], 2, 0.01);
}

// However a model is cut, its rows keep their length.
TEST(Matrices, CoverAShardWhereverItIsCut) {
  const std::vector<Tensor> tensors{{.name = "bias", .shape = {3}},
                                    {.name = "dense", .shape = {4, 5}},
                                    {.name = "conv", .shape = {2, 3, 2, 2}},
                                    {.name = "mean", .shape = {2, 2}, .kind = TensorKind::Buffer}};
  constexpr std::uint64_t kSize = 3 + 20 + 24 + 4;
  EXPECT_EQ(matrices_in(tensors, 0, kSize),
            (std::vector<TensorShape>{{3, 1}, {4, 5}, {2, 12}, {4, 1}}));
  EXPECT_EQ(matrices_in(tensors, 5, 20), (std::vector<TensorShape>{{1, 3}, {2, 5}, {1, 2}}));
  for (std::uint64_t begin = 0; begin < kSize; ++begin) {
    for (std::uint64_t end = begin; end <= kSize; ++end) {
      std::uint64_t floats = 0;
      for (const TensorShape& matrix : matrices_in(tensors, begin, end)) floats += matrix.size();
      ASSERT_EQ(floats, end - begin) << begin << " " << end;
    }
  }
}

}  // namespace compressed_push_test
}  // namespace paceline::core::ps
