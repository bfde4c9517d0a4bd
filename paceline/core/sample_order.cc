#include "paceline/core/sample_order.h"

#include <bit>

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

}  // namespace paceline::core
