#include "paceline/parameter_server/coordinator/membership/partition_holders.h"

#include <algorithm>

namespace paceline::core::ps {

void PartitionHolders::take(WorkerId worker, const Machine& host,
                            const protocol::DataPartitions& partitions) {
  if (partitions.sizes.size() < 2) return;
  sizes_ = partitions.sizes;
  held_[worker] = partitions.held;
  hosts_[worker] = host.first_worker;
}

std::vector<std::uint32_t> PartitionHolders::of(WorkerId worker) const {
  const auto found = held_.find(worker);
  return found == held_.end() ? std::vector<std::uint32_t>() : found->second;
}

std::uint32_t PartitionHolders::host_of(WorkerId worker) const {
  const auto found = hosts_.find(worker);
  return found == hosts_.end() ? worker.value : found->second;
}

bool PartitionHolders::lacks(WorkerId worker, std::span<const std::uint32_t> partitions) const {
  const auto found = held_.find(worker);
  return found != held_.end() && !std::ranges::includes(found->second, partitions);
}

std::vector<std::uint32_t> PartitionHolders::missing(std::span<const WorkerId> workers) const {
  std::vector<bool> is_held(sizes_.size());
  for (const WorkerId worker : workers) {
    for (const std::uint32_t partition : of(worker)) is_held[partition] = true;
  }
  std::vector<std::uint32_t> partitions;
  for (std::uint32_t partition = 0; partition < sizes_.size(); ++partition) {
    if (!is_held[partition]) partitions.push_back(partition);
  }
  return partitions;
}

}  // namespace paceline::core::ps
