#include "paceline/core/sample_order.h"

#include <bit>
#include <numeric>

#include "paceline/base/check.h"

namespace paceline::core {
namespace {

constexpr std::uint64_t kRounds = 8;

// Splitmix64's finaliser (Steele, Lea and Flood 2014). Every output bit depends on every input bit.
std::uint64_t mix(std::uint64_t x) {
  x = (x ^ (x >> 30U)) * 0xbf58476d1ce4e5b9U;
  x = (x ^ (x >> 27U)) * 0x94d049bb133111ebU;
  return x ^ (x >> 31U);
}

}  // namespace

SampleOrder::SampleOrder(std::uint64_t seed, std::uint64_t dataset_size)
    : seed_(seed), dataset_size_(dataset_size) {
  PACELINE_CHECK(dataset_size >= 1, "there is a sample");
  const auto bits = static_cast<std::uint32_t>(std::bit_width(dataset_size - 1));
  half_bits_ = (bits + 1) / 2;
}

std::uint64_t SampleOrder::permute(std::uint64_t index, std::uint64_t key) const {
  const std::uint64_t mask = (std::uint64_t{1} << half_bits_) - 1;
  std::uint64_t left = index >> half_bits_;
  std::uint64_t right = index & mask;
  for (std::uint64_t round = 0; round < kRounds; ++round) {
    const std::uint64_t next = left ^ (mix(key + round * 0x9e3779b97f4a7c15U + right) & mask);
    left = right;
    right = next;
  }
  return (left << half_bits_) | right;
}

std::uint64_t SampleOrder::sample_at(std::uint64_t position) const {
  const std::uint64_t key = mix(mix(seed_ + 0x9e3779b97f4a7c15U) + position / dataset_size_);
  std::uint64_t index = position % dataset_size_;
  do {
    index = permute(index, key);
  } while (index >= dataset_size_);
  return index;
}

PartitionedOrder::PartitionedOrder(std::uint64_t seed, const std::vector<std::uint64_t>& sizes)
    : seed_(seed), starts_(sizes.size() + 1) {
  PACELINE_CHECK(!sizes.empty(), "there is a partition");
  std::partial_sum(sizes.begin(), sizes.end(), starts_.begin() + 1);
}

// Takes the first positions of the stream of the partitions from `low` to before `high`. Returns
// how many of them go to the lower half of these partitions.
std::uint64_t PartitionedOrder::in_lower_half(std::size_t low, std::size_t high,
                                              std::uint64_t positions) const {
  __extension__ using Wide = unsigned __int128;
  const std::uint64_t lower = starts_[std::midpoint(low, high)] - starts_[low];
  return static_cast<std::uint64_t>(Wide{positions} * lower / (starts_[high] - starts_[low]));
}

std::uint64_t PartitionedOrder::count_before(std::uint32_t partition,
                                             std::uint64_t position) const {
  for (std::size_t low = 0, high = starts_.size() - 1; high - low > 1;) {
    const std::size_t middle = std::midpoint(low, high);
    const std::uint64_t lower = in_lower_half(low, high, position);
    position = partition < middle ? lower : position - lower;
    (partition < middle ? high : low) = middle;
  }
  return position;
}

// `index` is a position of the partition's own stream. mix(0) is 0, so partition 0 keeps the seed.
std::uint64_t PartitionedOrder::sample_of(std::size_t partition, std::uint64_t index) const {
  const SampleOrder order(seed_ ^ mix(partition), starts_[partition + 1] - starts_[partition]);
  return starts_[partition] + order.sample_at(index);
}

std::uint64_t PartitionedOrder::sample_at(std::uint64_t position) const {
  std::size_t low = 0;
  for (std::size_t high = starts_.size() - 1; high - low > 1;) {
    const std::size_t middle = std::midpoint(low, high);
    const std::uint64_t lower = in_lower_half(low, high, position);
    const bool is_lower = in_lower_half(low, high, position + 1) > lower;
    position = is_lower ? lower : position - lower;
    (is_lower ? high : low) = middle;
  }
  return sample_of(low, position);
}

std::uint64_t PartitionedOrder::count_in(std::uint32_t partition, std::uint64_t begin,
                                         std::uint64_t count) const {
  return count_before(partition, begin + count) - count_before(partition, begin);
}

std::vector<std::uint64_t> PartitionedOrder::samples_in(std::uint32_t partition,
                                                        std::uint64_t begin,
                                                        std::uint64_t count) const {
  const std::uint64_t first = count_before(partition, begin);
  std::vector<std::uint64_t> samples(count_in(partition, begin, count));
  for (std::size_t i = 0; i < samples.size(); ++i) samples[i] = sample_of(partition, first + i);
  return samples;
}

double share_of(std::span<const std::uint32_t> partitions, std::span<const std::uint64_t> sizes) {
  std::uint64_t own = 0;
  for (const std::uint32_t partition : partitions) own += sizes[partition];
  return static_cast<double>(own) / static_cast<double>(std::reduce(sizes.begin(), sizes.end()));
}

}  // namespace paceline::core
