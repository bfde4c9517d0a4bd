#pragma once

#include <map>
#include <optional>

#include "paceline/cluster/parts.h"

// Only the leader writes checkpoints. On the parameter server its host also has the only optimizer
// state, so one dead machine would take both. A second host therefore copies each checkpoint,
// and each best model.
namespace paceline::core::agent {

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

  void note(const SavedProgress& saved) { saved_.raise_to(saved); }  // This host has that now.
  void take(const CheckpointFetched& fetched);
  void match(const ClusterMap& map);
  void add_to(HostReport& report) const;

 private:
  std::optional<ModelPart> next_part(const SavedProgress& offered) const;

  Parts parts_;
  SavedProgress saved_;
  std::optional<FetchCheckpoint> fetch_;
  ModelPart last_part_ = ModelPart::Optimizer;
  SavedProgress tried_;  // What the leader offered at the last fetch of each part.
  Time retry_at_{};
  // The lasting failure of the last copy of each part.
  std::map<ModelPart, std::optional<Code>> problems_;
};

}  // namespace paceline::core::agent
