#pragma once

#include <memory>
#include <optional>
#include <span>

#include "paceline/parameter_server/coordinator/code_group.h"
#include "paceline/parameter_server/coordinator/options.h"

namespace paceline::core::ps {

// The run's policy and its gradient code.
//
// Invariants: (1) a run with a code has the policy bsp; (2) neither changes once training has
// begun.
class Strategy {
 public:
  // policy: not null. The code is made for the workers of the present machines.
  Strategy(const CoordinatorOptions& options, std::unique_ptr<sync::SyncPolicy> policy);
  Strategy(const Strategy&) = delete;  // Its groups refer to its holders.

  sync::SyncPolicy& policy() const { return *policy_; }
  const GradientCode* code() const { return group_ ? group_->code().get() : nullptr; }
  const std::optional<CodeGroup>& group() const { return group_; }
  bool is_spare(WorkerId worker) const { return group_ && !group_->has(worker); }
  CodeGroup group_of(std::span<const WorkerId> workers) const {
    return {options_, holders_, workers};
  }
  // Returns the partitions of the data that the worker computes, or none if each worker has all.
  std::span<const std::uint32_t> partitions_of(WorkerId worker) const;
  void regroup(CodeGroup group);
  // With partitioned data, a new coordinator goes on with the code that the servers have. It could
  // make one only after all workers have named their partitions, and some may be frozen.
  void adopt(const protocol::Coding& coding);

  const PartitionHolders& holders() const { return holders_; }
  PartitionHolders& holders() { return holders_; }

  // Returns the planned samples of a superstep, if all workers together take `whole` samples and
  // the budget has `left` more. Under BSP a short last superstep is a full step, as a short last
  // batch is on one machine. Other policies apply stale pushes one by one. A smaller plan would
  // give each of the last pushes up to n times its usual learning rate, and spoil the final model.
  std::uint64_t planned_size(std::uint64_t whole, std::uint64_t left) const;

 private:
  const CoordinatorOptions& options_;
  PartitionHolders holders_;
  std::optional<CodeGroup> group_;
  std::unique_ptr<sync::SyncPolicy> policy_;
};

}  // namespace paceline::core::ps
