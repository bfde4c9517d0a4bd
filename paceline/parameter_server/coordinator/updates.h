#pragma once

#include <functional>
#include <span>
#include <vector>

#include "paceline/parameter_server/coordinator/guard/staleness_guard.h"
#include "paceline/parameter_server/coordinator/membership/quarantine.h"
#include "paceline/parameter_server/coordinator/push_queue.h"
#include "paceline/parameter_server/coordinator/run_state.h"
#include "paceline/parameter_server/coordinator/shared_parts.h"

namespace paceline::parameter_server {

// Decides what becomes of the pushes that a policy applies or drops, and settles their samples.
// Each function adds its orders for the servers to `decide`.
class Updates {
 public:
  // All references outlive the object.
  struct Parts {
    Ledger& ledger;
    Assignment& assignment;
    PushTracker& pushes;
    const PushQueue& queue;
    Quarantine& quarantine;
    std::function<void(core::Stop)> on_divergence;
  };
  Updates(SharedParts& run, Parts parts, const RunState& state);

  void apply(std::span<const sync::Apply> updates, protocol::Decide& decide);
  // Makes one update, unless there are no pushes.
  void apply(std::vector<PendingPush> pushes, protocol::Decide& decide, bool is_merged = false);
  void drop(const PushId& id, protocol::Decide& decide);    // No effect unless it is pending.
  void reject(const PushId& id, protocol::Decide& decide);  // Drops it, and tells its worker.
  void return_to_calm_weights(protocol::Decide& decide);
  void make_synchronous();  // Gives the run the guard's policy.

  Version version() const { return version_; }
  protocol::RunProgress progress() const;
  const UpdateRule& rule() const { return rule_; }
  const StalenessGuard& guard() const { return guard_; }

 private:
  std::vector<PendingPush> take_pushes(const sync::Apply& update, protocol::Decide& decide);
  void give_back(const PendingPush& push, protocol::Decide& decide);
  void compare_with_one_machine(const protocol::Update& update);

  SharedParts& run_;
  Parts parts_;
  Version version_;
  UpdateRule rule_{run_.options, run_.roster, parts_.ledger, run_.stats};
  StalenessGuard guard_;
};

}  // namespace paceline::parameter_server
