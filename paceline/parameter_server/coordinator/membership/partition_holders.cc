#include "paceline/parameter_server/coordinator/membership/partition_holders.h"

#include <algorithm>
#include <numeric>

#include "paceline/base/text.h"

namespace paceline::core::ps {

Status PartitionHolders::check(const CoordinatorOptions& options,
                               const protocol::Join& join) const {
  const auto& [sizes, held] = join.partitions;
  if (const std::size_t count = std::max<std::size_t>(sizes.size(), 1);
      count != options.data_partitions) {
    return fail(Code::InvalidArgument,
                cat("its data has ", count, count == 1 ? " partition" : " partitions",
                    ", but data.partitions is ", options.data_partitions),
                cat("give it the run's data, or start the run with --set data.partitions=", count));
  }
  if (sizes.empty()) return {};
  const bool adds_up = std::reduce(sizes.begin(), sizes.end()) == join.dataset_size;
  if (!adds_up || (!sizes_.empty() && sizes != sizes_)) {
    return fail(Code::InvalidArgument, "its partitions have other sizes than those of the run",
                "give all machines partitions of the same data set");
  }
  if (options.splits_data() || held.size() == sizes.size()) return {};
  return fail(Code::InvalidArgument,
              cat("it holds ", held.size(), " of ", sizes.size(),
                  " partitions, and this run's method needs all partitions on each host"),
              "copy the others to it, or train with --sync bsp or --code frc:s=1");
}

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
