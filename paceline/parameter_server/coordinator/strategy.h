#pragma once

#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>

#include "paceline/parameter_server/coordinator/code_group.h"
#include "paceline/parameter_server/coordinator/membership/partition_holders.h"
#include "paceline/parameter_server/coordinator/options.h"
#include "paceline/parameter_server/coordinator/partitioned_group.h"

namespace paceline::parameter_server {

// The run's policy and its gradient code.
//
// The configuration of C++ workers says how many partitions their data has. A script decides that
// at run time, so the strategy learns it from the servers or from the first worker.
//
// Invariants: (1) a run with a code has the policy bsp; (2) once training has begun, only the
// groups of partitioned data change, and the StalenessGuard may replace the policy.
class Strategy {
 public:
  // policy: not null. The code is made for the workers of the present machines.
  Strategy(const CoordinatorOptions& options, std::unique_ptr<sync::SyncPolicy> policy);
  Strategy(const Strategy&) = delete;  // Its groups refer to its holders.

  sync::SyncPolicy& policy() const { return *policy_; }
  const GradientCode* code() const { return group_ ? &group_->code() : nullptr; }
  const CodeGroup* group() const { return group_.get(); }  // Null without a code.
  bool is_spare(WorkerId worker) const { return group_ && !group_->has(worker); }
  void regroup(std::unique_ptr<CodeGroup> group);
  void replace_policy(std::unique_ptr<sync::SyncPolicy> policy) { policy_ = std::move(policy); }

  // ---- partitioned data (ADR 32)
  // Each worker computes only some partitions of the data, and the run has a repetition code.
  bool splits_data() const { return partitions_ > 1U && !partition_code_.empty(); }
  const PartitionedGroup& partitioned_group() const;  // Requires splits_data().
  const PartitionHolders& holders() const { return holders_; }
  // Returns the partitions of the data that the worker computes, or none if each worker has all.
  std::span<const std::uint32_t> partitions_of(WorkerId worker) const;
  // The error says why the worker's data or its tables do not fit into the run.
  Status check(const protocol::Join& join) const;
  // Takes the partitions of an admitted worker, which has passed check().
  void take(WorkerId worker, const core::Machine& host, const protocol::Join& join);
  // With partitioned data, a new coordinator goes on with the code that the servers have. It could
  // make one only after all workers have named their partitions, and some may be frozen.
  void adopt(const protocol::Register& server);

  // Returns the planned samples of a superstep, if all workers together take `whole` samples and
  // the budget has `left` more. Under BSP a short last superstep is a full step, as a short last
  // batch is on one machine. Other policies apply stale pushes one by one. A smaller plan would
  // give each of the last pushes up to n times its usual learning rate, and spoil the final model.
  std::uint64_t planned_size(std::uint64_t whole, std::uint64_t left) const;

 private:
  void set_partitions(std::uint32_t count, protocol::Coding coding);

  const CoordinatorOptions& options_;
  std::string partition_code_;  // For partitioned data. Empty if the run's method has none.
  std::optional<std::uint32_t> partitions_;  // Number of partitions. Null until it is known.
  PartitionHolders holders_;
  std::unique_ptr<CodeGroup> group_;
  std::unique_ptr<sync::SyncPolicy> policy_;
};

}  // namespace paceline::parameter_server
