#pragma once

#include <cstdint>
#include <span>
#include <vector>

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

// The stream of a training set that is the concatenation of partitions (ADR 32). Each partition
// shuffles its own samples, and the stream interleaves the partitions in proportion to their sizes.
// So any range of positions has its share of each partition, up to log2(partitions) samples, and an
// epoch has each sample once. With one partition, this is the stream of SampleOrder.
//
// The interleaving halves the partitions recursively. Of the first t positions, a half with the
// share p of the samples gets floor(t * p), and the other half gets the rest.
class PartitionedOrder {
 public:
  // sizes: [partitions] Samples in each one. There is a partition, and none is empty.
  PartitionedOrder(std::uint64_t seed, const std::vector<std::uint64_t>& sizes);

  // Returns the index in the whole training set of the sample at that position.
  std::uint64_t sample_at(std::uint64_t position) const;
  // These two concern the partition's samples among `count` positions from `begin` on.
  std::uint64_t count_in(std::uint32_t partition, std::uint64_t begin, std::uint64_t count) const;
  std::vector<std::uint64_t> samples_in(std::uint32_t partition, std::uint64_t begin,
                                        std::uint64_t count) const;

 private:
  std::uint64_t in_lower_half(std::size_t low, std::size_t high, std::uint64_t positions) const;
  std::uint64_t count_before(std::uint32_t partition, std::uint64_t position) const;
  std::uint64_t sample_of(std::size_t partition, std::uint64_t index) const;

  std::uint64_t seed_;
  std::vector<std::uint64_t> starts_;  // [partitions + 1] First sample of each one, and the end.
};

// Returns the share of all samples that these partitions have. Each one is an index into `sizes`.
double share_of(std::span<const std::uint32_t> partitions, std::span<const std::uint64_t> sizes);

}  // namespace paceline::core
