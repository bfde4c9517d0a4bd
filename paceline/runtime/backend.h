#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "paceline/core/lockstep/coordinator.h"
#include "paceline/core/ps/coordinator/coordinator.h"
#include "paceline/runtime/job.h"

namespace paceline::runtime {

// A BackendSwitch is the coordinator of either back end. A script may overrule the configuration,
// so only the first message of its worker shows which back end a new run needs.
//
// Until then the lockstep coordinator waits, because it needs no other process. If the first worker
// asks for a policy, the other coordinator replaces it and learns what has happened so far.
class BackendSwitch {
 public:
  struct Options {
    std::optional<Backend> backend;  // If this is null, a worker decides (may_decide).
    core::lockstep::Options lockstep;
    core::ps::CoordinatorOptions with_policy;
    std::unique_ptr<sync::SyncPolicy> policy;
  };
  BackendSwitch(Options options, BufferPool& pool);

  core::Outputs step(Time now, const core::Input& input);
  const core::RunStats& stats() const { return lockstep_ ? lockstep_->stats() : policy_->stats(); }
  std::optional<Backend> backend() const { return backend_; }

 private:
  bool may_decide(NodeId worker) const;
  core::Outputs decide(Time now, Backend backend, const core::Input& input);
  core::Outputs step_lockstep(Time now, const core::Input& input);
  void remember(const core::Input& input);
  core::Outputs switch_to_policy(Time now);

  std::optional<Backend> backend_;
  std::uint64_t budget_;                                 // batches, or 0
  std::optional<core::lockstep::Coordinator> lockstep_;  // Exactly one of these two exists.
  std::optional<core::ps::Coordinator> policy_;

  // The switch keeps these only until the back end is known.
  core::ps::CoordinatorOptions policy_options_;
  std::unique_ptr<sync::SyncPolicy> sync_policy_;
  // Each linked worker has its Join or Enroll here, once it has sent one.
  std::map<NodeId, std::optional<core::Input>> linked_;
  std::map<NodeId, core::ProcessDied> deaths_;
};

}  // namespace paceline::runtime
