#pragma once

#include <map>
#include <optional>

#include "paceline/cluster/parts.h"

// Only the leader writes checkpoints. On the parameter server its host also has the only optimizer
// state, so one dead machine would take both. A second host therefore copies each checkpoint,
// and each best model.
namespace paceline::cluster {

// Returns the trusted host that keeps the copies, or null. It prefers a host that a later leader
// can reach.
std::optional<HostId> copy_holder(const ClusterMap& map);

// Each host has a CheckpointCopier. It reports which checkpoints the host has. While the host is
// the copy_holder(), it also fetches the leader's newest one and its best model in the background.
//
// Invariant: one copy runs at a time. On a slow link it therefore skips some checkpoints.
class CheckpointCopier {
 public:
  explicit CheckpointCopier(Parts parts) : parts_(parts) {}

  void note(const core::SavedProgress& saved) {
    saved_.raise_to(saved);
  }  // This host has that now.
  void take(const CheckpointFetched& fetched);
  void match(const ClusterMap& map);
  void add_to(HostReport& report) const;

 private:
  std::optional<core::ModelPart> next_part(const core::SavedProgress& offered) const;

  Parts parts_;
  core::SavedProgress saved_;
  std::optional<FetchCheckpoint> fetch_;
  core::ModelPart last_part_ = core::ModelPart::Optimizer;
  core::SavedProgress tried_;  // What the leader offered at the last fetch of each part.
  Time retry_at_{};
  // The lasting failure of the last copy of each part.
  std::map<core::ModelPart, std::optional<Code>> problems_;
};

}  // namespace paceline::cluster
