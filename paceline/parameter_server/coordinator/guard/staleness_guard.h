#pragma once

#include <memory>
#include <optional>
#include <span>
#include <string>

#include "paceline/parameter_server/coordinator/guard/gradient_norms.h"
#include "paceline/parameter_server/coordinator/shared_parts.h"
#include "paceline/parameter_server/coordinator/update_rule.h"

namespace paceline::parameter_server {

// Stale gradients can make SGD oscillate at a learning rate that is stable on one machine. The
// guard then takes the run through the stages of protocol::GuardState (ADR 37):
//
//   Watching     The servers copy the weights now and then, while training is calm.
//   Returning    The open steps end, and no new one begins. So no worker repeats a step.
//   Synchronous  One update has restored the copy, and SynchronousRounds has replaced the policy.
//
// The samples of the undone updates stay counted. A run that the guard does not cover only gets a
// warning if its norms explode.
class StalenessGuard {
 public:
  static constexpr const char* kReturnKind = "stale_gradients";  // Of the verdict's reason.

  // All references outlive the guard.
  StalenessGuard(SharedParts& run, const Ledger& ledger, const UpdateRule& rule,
                 const protocol::GuardState& state);

  const protocol::GuardState& state() const { return state_; }
  const GradientNorms& norms() const { return norms_; }

  // Takes the update that makes `version`, before the ledger settles it, and sets its `calm`.
  // Returns the run's end if training has diverged without stale gradients.
  std::optional<core::Stop> watch(protocol::Update& update, Version version,
                                  std::span<const PendingPush> pushes);

  bool holds_workers() const { return is_returning() || needs_policy(); }
  bool is_returning() const { return state_.stage == Stage::Returning; }
  // Call it when no push is pending any more. Returns the update that restores the calm weights.
  protocol::Update restore();
  bool needs_policy() const { return state_.stage == Stage::Synchronous && !has_policy_; }
  // Returns the policy for the rest of the run. No worker may be in the `replaced` one.
  std::unique_ptr<sync::SyncPolicy> make_policy(const sync::SyncPolicy& replaced);

  // Whether the pushes that the policy applies together must stay one update.
  bool is_synchronous() const { return has_policy_; }
  Weights weigh(const Assignment& assignment, std::span<const PendingPush> pushes) const;

 private:
  using Stage = protocol::GuardState::Stage;
  // The servers' copy of the weights. A new coordinator takes it for a fresh one.
  struct Copy {
    double steps = 0;  // Optimizer steps since it was made.
    std::optional<double> loss = {};
  };

  bool has_stale_gradients() const { return rule_.mean_staleness() > 0; }
  bool needs_copy(Version version) const;
  bool is_script() const { return options_.stream_unit == StreamUnit::Batches; }
  void follow(protocol::Update& update, Version version, std::span<const PendingPush> pushes);
  std::optional<core::Stop> handle_explosion(const protocol::Update& update, WorkerId worker);
  std::string record_return();

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  const Roster& roster_;
  const Ledger& ledger_;
  const UpdateRule& rule_;
  core::RunStats& stats_;
  bool is_active_;
  protocol::GuardState state_;
  Copy copy_;
  GradientNorms norms_;
  bool has_policy_ = false;
  bool has_warned_ = false;
};

}  // namespace paceline::parameter_server
