#pragma once

#include <cstdint>

namespace paceline::core {

// A run trains on its samples epoch after epoch. Each epoch is a shuffle of the training
// set drawn from (seed, epoch). It is computed index by index, without a table, so that every
// worker finds its samples itself, in a set of any size.
//
// A shuffle is a Feistel network over the next power of four, walked until it falls into the set
// (Black and Rogaway, "Ciphers with Arbitrary Finite Domains", CT-RSA 2002). Cost: about 2 walks of
// 8 rounds a sample, below 100 ns.
class SampleOrder {
 public:
  // The data set has at least one sample.
  SampleOrder(std::uint64_t seed, std::uint64_t dataset_size);

  // Returns the index in the training set of the sample at that position of the run's stream.
  std::uint64_t sample_at(std::uint64_t position) const;
  std::uint64_t dataset_size() const { return dataset_size_; }

 private:
  std::uint64_t permute(std::uint64_t index, std::uint64_t key) const;

  std::uint64_t seed_;
  std::uint64_t dataset_size_;
  std::uint32_t half_bits_;  // Half the bits of the network's domain.
};

}  // namespace paceline::core
