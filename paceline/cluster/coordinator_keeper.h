#pragma once

#include <optional>
#include <vector>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/workers.h"

namespace paceline::core::agent {

// A CoordinatorKeeper supervises the leader's coordinator for one term. It tells the coordinator
// about the lease, the machines and a stop, and kills it if it freezes.
//
// Invariant: only the coordinator that this leader has asked for runs, and only once the map with
// its number is committed.
class CoordinatorKeeper {
 public:
  CoordinatorKeeper(Parts parts, Workers& workers) : parts_(parts), workers_(workers) {}

  // Ends the present coordinator. The one that `map` names starts at `not_before` or later.
  void replace(const ClusterMap& map, Time not_before);
  void add_loss(const Failure& loss);
  // Returns true if it has started a coordinator.
  bool match(const ClusterMap& map, Time lease);

 private:
  bool may_start(const ClusterMap& map);
  void start(const ClusterMap& map, Time lease);
  void inform(const ClusterMap& map, Time lease);
  void end_if_frozen(const Child& child);

  Parts parts_;
  Workers& workers_;
  std::optional<std::uint64_t> wanted_;  // The coordinator that has yet to start.
  Time not_before_{};
  std::optional<Time> saves_until_;  // Deadline for the first worker's model.
  std::vector<Failure> losses_;
  // What the coordinator has been told.
  Stamp stamp_;
  std::vector<Machine> machines_;
  Time lease_{};
  std::optional<RunEnd> stopping_;
  std::optional<Time> suspected_;  // Time at which its silence became too long.
};

}  // namespace paceline::core::agent
