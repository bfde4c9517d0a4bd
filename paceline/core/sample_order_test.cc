#include "paceline/core/sample_order.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <vector>

#include <gtest/gtest.h>

namespace paceline::core {
namespace sample_order_test {

std::vector<std::uint64_t> epoch_of(const SampleOrder& order, std::uint64_t epoch) {
  std::vector<std::uint64_t> samples;
  for (std::uint64_t i = 0; i < order.dataset_size(); ++i) {
    samples.push_back(order.sample_at(epoch * order.dataset_size() + i));
  }
  return samples;
}

// Invariant 6: every sample of an epoch once.
TEST(SampleOrder, IsAShuffleOfTheSetInEveryEpoch) {
  for (const std::uint64_t size : {1U, 2U, 3U, 4U, 5U, 15U, 16U, 17U, 33U, 1000U, 60'000U}) {
    const SampleOrder order(7, size);
    for (const std::uint64_t epoch : {0U, 1U, 9U}) {
      std::vector<std::uint64_t> samples = epoch_of(order, epoch);
      std::ranges::sort(samples);
      for (std::uint64_t i = 0; i < size; ++i) ASSERT_EQ(samples[i], i) << size;
    }
  }
}

TEST(SampleOrder, DependsOnSeedAndEpoch) {
  const SampleOrder order(7, 1000);
  EXPECT_EQ(epoch_of(order, 3), epoch_of(SampleOrder(7, 1000), 3));
  EXPECT_NE(epoch_of(order, 3), epoch_of(order, 4));
  EXPECT_NE(epoch_of(order, 3), epoch_of(SampleOrder(8, 1000), 3));
}

// As Fisher and Yates' would: every sample is equally often at every place, and the sample that
// follows another is any. Chi-square over the cells, 5 standard deviations.
TEST(SampleOrder, ShufflesEvenly) {
  constexpr std::uint64_t kSize = 20;
  constexpr std::uint64_t kEpochs = 20'000;
  std::vector<double> places(kSize * kSize);
  std::vector<double> followers(kSize * kSize);
  const SampleOrder order(1, kSize);
  for (std::uint64_t epoch = 0; epoch < kEpochs; ++epoch) {
    const std::vector<std::uint64_t> samples = epoch_of(order, epoch);
    for (std::uint64_t i = 0; i < kSize; ++i) places[i * kSize + samples[i]] += 1;
    for (std::uint64_t i = 1; i < kSize; ++i) followers[samples[i - 1] * kSize + samples[i]] += 1;
  }
  const auto chi_square = [](const std::vector<double>& cells, double expected) {
    double sum = 0;
    for (const double cell : cells) sum += cell == 0 ? 0 : std::pow(cell - expected, 2) / expected;
    return sum;
  };
  const double free = (kSize - 1) * (kSize - 1);
  EXPECT_NEAR(chi_square(places, kEpochs / 20.0), free, 5 * std::sqrt(2 * free));
  const double pairs = kSize * (kSize - 1);
  EXPECT_NEAR(chi_square(followers, kEpochs * 19 / pairs), pairs, 6 * std::sqrt(2 * pairs));
}

// No table: a set of a million million samples costs nothing.
TEST(SampleOrder, TakesSetsOfAnySize) {
  constexpr std::uint64_t kSize = 1'000'000'000'000;
  const SampleOrder order(1, kSize);
  for (std::uint64_t i = 0; i < 1000; ++i) EXPECT_LT(order.sample_at(i * 12'345'678'901), kSize);
}

TEST(PartitionedOrder, WithOnePartitionIsTheUsualOrder) {
  const PartitionedOrder order(7, {100});
  for (std::uint64_t i = 0; i < 250; ++i)
    EXPECT_EQ(order.sample_at(i), SampleOrder(7, 100).sample_at(i));
}

// The test walks through the positions one by one, and sorts their samples into the partitions.
TEST(PartitionedOrder, GivesEachRangeItsShareOfEachPartitionAndEachEpochAllSamples) {
  const std::vector<std::uint64_t> sizes{40, 1, 13, 100, 46};
  std::vector<std::uint32_t> partition_of;
  for (std::uint32_t p = 0; p < sizes.size(); ++p)
    partition_of.insert(partition_of.end(), sizes[p], p);
  const PartitionedOrder order(7, sizes);
  constexpr std::uint64_t kRange = 25;
  std::vector<std::uint64_t> times_seen(partition_of.size());
  for (std::uint64_t begin = 0; begin < 3 * partition_of.size(); begin += kRange) {
    std::vector<std::vector<std::uint64_t>> found(sizes.size());
    for (std::uint64_t position = begin; position < begin + kRange; ++position) {
      const std::uint64_t sample = order.sample_at(position);
      found[partition_of.at(sample)].push_back(sample);
      EXPECT_EQ(times_seen[sample]++, position / partition_of.size());
    }
    for (std::uint32_t p = 0; p < sizes.size(); ++p) {
      EXPECT_EQ(order.samples_in(p, begin, kRange), found[p]);
      EXPECT_NEAR(static_cast<double>(found[p].size()),
                  static_cast<double>(kRange * sizes[p]) / 200, 2);
    }
  }
}

TEST(PartitionedOrder, TakesLargeSetsAndLatePositions) {
  constexpr std::uint64_t kSize = 1'000'000'000'000;
  const PartitionedOrder order(1, {kSize, 3 * kSize});
  EXPECT_EQ(order.count_in(0, 1000 * kSize, 400), 100U);
  EXPECT_GE(order.samples_in(1, 1000 * kSize, 4).at(0), kSize);
}

}  // namespace sample_order_test
}  // namespace paceline::core
