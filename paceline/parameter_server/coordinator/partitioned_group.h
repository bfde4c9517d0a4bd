#pragma once

#include <set>

#include "paceline/parameter_server/coordinator/code_group.h"
#include "paceline/parameter_server/coordinator/groups/group_planner.h"
#include "paceline/parameter_server/coordinator/membership/partition_holders.h"
#include "paceline/parameter_server/coordinator/options.h"

namespace paceline::parameter_server {

// The repetition code of a run on partitioned data. The workers' partitions and speeds decide its
// groups (ADR 32).
class PartitionedGroup final : public CodeGroup {
 public:
  // What all codes of one run have in common. The references must outlive the group.
  struct Run {
    const CoordinatorOptions& options;
    const PartitionHolders& holders;
    std::string spec;  // A repetition code that exists.
    std::uint32_t partitions = 0;
    bool has_plain_pushes = false;  // See protocol::Coding.
  };

  // If `coding` is no code for the run's partitions, the group is a placeholder. That is made for a
  // worker 0 that holds all partitions.
  PartitionedGroup(Run run, protocol::Coding coding);

  // A host may return with other partitions. Its workers are then spare, whatever their ranks are.
  bool has(WorkerId worker) const override;
  bool works_with(std::span<const WorkerId> available) const override;
  bool could_improve(std::span<const WorkerId> available) const override;
  std::unique_ptr<CodeGroup> remake(std::span<const WorkerId> workers) const override;
  std::optional<std::string> weakness() const override;

  std::set<std::uint32_t> exposed() const;  // The partitions whose group is too small.
  std::string warning_for(const std::set<std::uint32_t>& exposed) const;

  // These three translate for the planner, whose workers are indices into `workers`.
  GroupingProblem problem_for(std::span<const WorkerId> workers) const;  // With equal speeds.
  std::vector<PartitionGroup> groups_among(std::span<const WorkerId> workers) const;
  std::unique_ptr<CodeGroup> with(std::span<const WorkerId> workers,
                                  const std::vector<PartitionGroup>& groups) const;

 private:
  Run run_;
};

}  // namespace paceline::parameter_server
