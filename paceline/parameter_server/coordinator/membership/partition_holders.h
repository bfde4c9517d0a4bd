#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

#include "paceline/core/machine.h"
#include "paceline/protocol/messages.h"

namespace paceline::parameter_server {

// Knows which partitions of the data each worker holds (ADR 32). If the data has one partition, it
// knows of none, and none is ever missing.
class PartitionHolders {
 public:
  void take(WorkerId worker, const core::Machine& host, const protocol::DataPartitions& partitions);

  const std::vector<std::uint64_t>& sizes() const { return sizes_; }  // Empty until a worker joins.
  // Returns a printable name that no other partition has. Without names, it is the number.
  std::string name_of(std::uint32_t partition) const;
  // Returns words for a message, such as "partitions north, south". It abbreviates a long list.
  std::string describe(std::span<const std::uint32_t> partitions) const;
  std::vector<std::uint32_t> of(WorkerId worker) const;
  // Returns the lowest rank on the worker's host. Until the worker joins, it returns its own rank.
  std::uint32_t host_of(WorkerId worker) const;
  // Returns true if the worker has joined without one of these ascending partitions.
  bool lacks(WorkerId worker, std::span<const std::uint32_t> partitions) const;
  // Returns the partitions that none of these workers holds.
  std::vector<std::uint32_t> missing(std::span<const WorkerId> workers) const;

 private:
  std::vector<std::uint64_t> sizes_;
  std::vector<std::string> names_;  // Empty unless a worker has named the partitions.
  std::map<WorkerId, std::vector<std::uint32_t>> held_;
  std::map<WorkerId, std::uint32_t> hosts_;
};

}  // namespace paceline::parameter_server
