#pragma once

#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/parameter_server/coordinator/membership/partition_holders.h"
#include "paceline/parameter_server/coordinator/options.h"
#include "paceline/parameter_server/push/codes.h"

namespace paceline::core::ps {

// A gradient code, and the workers that it is made for. Other workers are spare, and get no steps.
//
// Not every number of workers has a code. The group takes as many as it can, from the lowest rank
// on. If they are too few for any code of the configured kind, it adds no redundancy.
//
// With partitioned data, the workers' partitions decide the code instead (ADR 32). If they lack a
// partition, the code is a placeholder, made for a worker 0 that holds all.
class CodeGroup {
 public:
  // `workers` are in rising order. options.code is not empty. `holders` must outlive the group.
  CodeGroup(const CoordinatorOptions& options, const PartitionHolders& holders,
            std::span<const WorkerId> workers);

  // Takes the code of an earlier coordinator, if that is a code for the run's partitions.
  bool adopt(const CoordinatorOptions& options, const protocol::Coding& coding);

  const std::shared_ptr<const GradientCode>& code() const { return code_; }
  const protocol::Coding& coding() const { return coding_; }
  const std::vector<WorkerId>& workers() const { return workers_; }
  // A host may return with other partitions. Its workers are then spare, whatever their ranks are.
  bool has(WorkerId worker) const;
  // Returns a warning if the code tolerates fewer stragglers than the user has asked for.
  std::optional<std::string> weakness(const CoordinatorOptions& options) const;

  // The code tolerates the loss of all its workers that are not among these.
  bool works_with(std::span<const WorkerId> available) const;
  // The other group is made for the available workers. Returns true if it employs more of them, or
  // restores the redundancy.
  bool is_worse_than(const CodeGroup& other, std::span<const WorkerId> available) const;

 private:
  bool make(const CoordinatorOptions& options, const std::string& spec,
            std::span<const WorkerId> workers);
  void make_for_partitions(const CoordinatorOptions& options, std::span<const WorkerId> workers);
  std::size_t count_among(std::span<const WorkerId> available) const;

  const PartitionHolders* holders_;
  std::shared_ptr<const GradientCode> code_;
  protocol::Coding coding_;
  std::vector<WorkerId> workers_;
  bool is_fallback_ = false;  // It adds no redundancy.
};

}  // namespace paceline::core::ps
