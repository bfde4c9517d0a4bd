#pragma once

#include <compare>
#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/parameter_server/push/codes.h"

// Chooses the groups of a repetition code for workers of unequal speed (ADR 32). That is scheduling
// on unrelated machines, which is NP-hard. So the planner begins with the groups for equal speeds,
// and improves them by local search.
namespace paceline::parameter_server {

// All its workers compute all its partitions, and the first answer counts.
struct PartitionGroup {
  std::vector<std::uint32_t> workers;     // Ascending indices into GroupingProblem::workers.
  std::vector<std::uint32_t> partitions;  // Ascending.
};

// The seconds that one worker needs for a step.
struct WorkerCost {
  double fixed = 0;
  double per_partition = 0;
  double all_samples = 1;  // For the samples that a step has of all partitions.

  double seconds(std::size_t partitions, double share) const {
    return fixed + per_partition * static_cast<double>(partitions) + all_samples * share;
  }
};

struct GroupingProblem {
  struct Worker {
    std::vector<std::uint32_t> held;  // Ascending partitions.
    std::uint32_t host = 0;
    WorkerCost cost = {};
  };
  std::vector<std::uint64_t> sizes;  // [partitions] At most protocol::kMaxPartitions.
  std::vector<Worker> workers;
  std::uint32_t stragglers = 0;                // Hosts that a group should be able to lose.
  std::optional<std::uint32_t> required = {};  // A worker that must be in a group.

  double seconds(std::uint32_t worker, const std::vector<std::uint32_t>& partitions) const;
  std::uint32_t fastest_in(const PartitionGroup& group) const;
  std::uint32_t missing_hosts(const PartitionGroup& group) const;  // Of stragglers + 1.
};

// The quality of some groups. Lower is better, and an earlier field outweighs all later ones.
struct GroupScore {
  std::size_t omitted = 0;   // Partitions without a group, and the required worker without one.
  std::size_t exposure = 0;  // Sum over the partitions of their group's missing hosts, squared.
  std::vector<double> seconds = {};  // Step time of each group's fastest worker, descending.
  // With stragglers an idle worker could be a backup. Without them a second member only adds
  // traffic.
  std::size_t wasted_workers = 0;

  double pace() const { return seconds.empty() ? 0 : seconds.front(); }
  auto operator<=>(const GroupScore&) const = default;
};

// Each group has a worker and a partition.
GroupScore score_of(const GroupingProblem& problem, const std::vector<PartitionGroup>& groups);

// Each partition that somebody holds is in one group, whose workers all hold it. No group has two
// workers of one host. The groups are sorted by their first partition. The search is deterministic,
// and its effort is limited to some milliseconds.
std::vector<PartitionGroup> plan_groups(const GroupingProblem& problem, const CodeLibrary& codes);

}  // namespace paceline::parameter_server
