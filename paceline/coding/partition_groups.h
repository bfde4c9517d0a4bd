#pragma once

#include <cstdint>
#include <span>
#include <vector>

// A repetition code needs groups of workers that compute the same partitions. If no host has all
// data, the files on the hosts decide which groups are possible (ADR 32).
namespace paceline::coding {

// All its workers compute all its partitions, and the first answer counts.
struct PartitionGroup {
  std::vector<std::uint32_t> workers;     // Ascending indices into the holdings.
  std::vector<std::uint32_t> partitions;  // Ascending.
  bool operator==(const PartitionGroup&) const = default;
};

// Forms the groups of a fractional repetition code (Tandon et al. 2017).
//
//   sizes       [partitions] Samples in each partition.
//   holdings    [workers] The ascending partitions that each worker can read.
//   stragglers  Hosts that a group should be able to lose.
//   hosts       [workers] A number for each worker's host. If the list is empty, or names only one
//               host, each worker counts as a host.
//
// Workers with the same holdings form groups of at least stragglers + 1 hosts, as far as they are
// enough. Each partition goes to one group that holds it, and the groups get similar numbers of
// samples. A partition that nobody holds is in no group. A worker that no group needs is in none.
// No group has two workers of one host, because they would stall together.
//
// The groups are sorted by their first partition.
std::vector<PartitionGroup> group_by_partitions(
    std::span<const std::uint64_t> sizes, std::span<const std::vector<std::uint32_t>> holdings,
    std::uint32_t stragglers, std::vector<std::uint32_t> hosts = {});

}  // namespace paceline::coding
