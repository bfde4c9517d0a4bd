#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/parameter_server/coordinator/options.h"

namespace paceline::core::ps {

// Knows which partitions of the data each worker holds (ADR 32). If the data has one partition, it
// knows of none, and none is ever missing.
class PartitionHolders {
 public:
  // The error says why a worker with these partitions does not fit into the run.
  Status check(const CoordinatorOptions& options, const protocol::Join& join) const;
  void take(WorkerId worker, const protocol::DataPartitions& partitions);  // They passed check().

  const std::vector<std::uint64_t>& sizes() const { return sizes_; }  // Empty until a worker joins.
  std::vector<std::uint32_t> of(WorkerId worker) const;
  // Returns true if the worker has joined without one of these ascending partitions.
  bool lacks(WorkerId worker, std::span<const std::uint32_t> partitions) const;
  // Returns the partitions that none of these workers holds.
  std::vector<std::uint32_t> missing(std::span<const WorkerId> workers) const;

 private:
  std::vector<std::uint64_t> sizes_;
  std::map<WorkerId, std::vector<std::uint32_t>> held_;
};

}  // namespace paceline::core::ps
