#pragma once

#include <cstdint>
#include <memory>
#include <optional>

#include "paceline/core/ps/coordinator/code_group.h"
#include "paceline/core/ps/coordinator/options.h"
#include "paceline/core/ps/coordinator/roster.h"

namespace paceline::core::ps {

// How the run trains: its policy, its gradient code and its number of local steps. The options give
// the first strategy. The first worker or the calibration may replace it before training begins.
//
// Invariants: (1) a run with a code has the policy bsp and no local steps; (2) once training has
// begun, only the number of local steps changes, and it stays above 1.
class Strategy {
 public:
  // policy: not null. The code is made for the workers of the present machines.
  Strategy(const CoordinatorOptions& options, std::unique_ptr<sync::SyncPolicy> policy);

  sync::SyncPolicy& policy() const { return *policy_; }
  const GradientCode* code() const {
    return group_ ? group_->code().get() : nullptr;
  }  // null: none
  const std::optional<CodeGroup>& group() const { return group_; }
  bool is_spare(WorkerId worker) const { return group_ && !group_->has(worker); }
  std::uint64_t local_steps() const { return local_steps_; }  // 1: every gradient is pushed
  bool has_local_steps() const { return local_steps_ > 1; }
  // True: a round has no fixed length, and lasts until the policy flushes it.
  bool has_open_rounds() const { return has_local_steps() && policy_->flushes(); }
  bool is_auto() const { return requested_ == 0; }  // the run chooses the local steps
  bool needs_calibration() const { return !is_chosen_; }
  // The policy that a worker has asked for. Empty: the run uses the configured one.
  const std::string& requested_policy() const { return requested_policy_; }

  // Takes the policy and the local steps that the run's first worker asks for. True: the strategy
  // has changed.
  Result<bool> follow(const protocol::Join& join);
  // The servers of an earlier coordinator have trained with so many local steps. With 0 they have
  // not trained, so the run may still have to calibrate.
  void inherit(std::uint64_t local_steps);
  void regroup(CodeGroup group);
  // Takes the result of the calibration.
  void choose(std::uint64_t local_steps);
  // Takes the result of the tuner, while training.
  void tune(std::uint64_t local_steps) { local_steps_ = local_steps; }

  // The samples of one step of every worker that is ready.
  std::uint64_t superstep_size(const Roster& roster) const;
  // With local steps the workers apply the run's optimizer, and the servers apply the outer one.
  Optimizers optimizers() const;

 private:
  std::uint64_t first_local_steps() const;
  std::unique_ptr<sync::SyncPolicy> make_policy() const;

  const CoordinatorOptions& options_;
  std::optional<CodeGroup> group_;
  std::unique_ptr<sync::SyncPolicy> policy_;
  std::string requested_policy_;
  std::uint64_t requested_;  // local steps; 0: "auto"
  std::uint64_t inherited_ = 0;
  std::uint64_t local_steps_;
  bool is_chosen_;
};

}  // namespace paceline::core::ps
