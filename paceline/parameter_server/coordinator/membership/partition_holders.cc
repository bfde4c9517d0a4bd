#include "paceline/parameter_server/coordinator/membership/partition_holders.h"

#include <algorithm>
#include <set>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::parameter_server {
namespace {

// The names come from a peer. A name that is blank or taken gets the partition's number.
std::vector<std::string> printable_names(std::span<const std::string> names) {
  std::vector<std::string> shown;
  std::set<std::string> taken;
  for (const std::string& name : names) {
    std::string text = printable(name);
    if (text.find_first_not_of(' ') == std::string::npos) text = cat(shown.size());
    while (!taken.insert(text).second) text += cat(" #", shown.size());
    shown.push_back(std::move(text));
  }
  return shown;
}

}  // namespace

void PartitionHolders::take(WorkerId worker, const core::Machine& host,
                            const protocol::DataPartitions& partitions) {
  if (partitions.sizes.size() < 2) return;
  sizes_ = partitions.sizes;
  if (names_.empty()) names_ = printable_names(partitions.names);
  held_[worker] = partitions.held;
  hosts_[worker] = host.first_worker;
}

std::string PartitionHolders::name_of(std::uint32_t partition) const {
  return partition < names_.size() ? names_[partition] : cat(partition);
}

std::string PartitionHolders::describe(std::span<const std::uint32_t> partitions) const {
  std::vector<std::string> names;
  for (const std::uint32_t partition : partitions) names.push_back(name_of(partition));
  return core::name_partitions(names);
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

}  // namespace paceline::parameter_server
