#pragma once

#include <cstdint>
#include <span>
#include <string_view>
#include <utility>

namespace paceline {

// A seed gives the same numbers on every machine. The generator is xoshiro256** (Blackman and Vigna
// 2018), seeded by splitmix64. It uses only integers, so a probability is a ratio.
class Rng {
 public:
  explicit Rng(std::uint64_t seed);

  // Returns a separate generator for one purpose, so that a new draw in one place does not shift
  // the draws elsewhere. The result depends only on the seed, the purpose and the index.
  Rng stream(std::string_view purpose, std::uint64_t index = 0) const;

  std::uint64_t next();
  // Draws uniformly from [0, bound), without bias. The bound is at least 1.
  std::uint64_t below(std::uint64_t bound);
  // Draws uniformly from [low, high], which must not be empty.
  std::int64_t between(std::int64_t low, std::int64_t high);
  // Returns true with the probability numerator / denominator.
  bool chance(std::uint64_t numerator, std::uint64_t denominator);
  // Draws 53 bits uniformly from [0, 1). Use it for values such as delays, never to decide an
  // order.
  double unit();

  template <typename T>
  void shuffle(std::span<T> items) {  // Fisher and Yates
    for (std::size_t i = items.size(); i > 1; --i) std::swap(items[i - 1], items[below(i)]);
  }

  bool operator==(const Rng&) const = default;

 private:
  std::uint64_t seed_;
  std::uint64_t state_[4];
};

}  // namespace paceline
