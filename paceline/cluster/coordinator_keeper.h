#pragma once

#include <optional>
#include <vector>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/reports.h"
#include "paceline/core/options.h"

namespace paceline::cluster {

// Returns what a new coordinator inherits. `before` are the last statistics that its host
// has seen of an earlier one.
core::RunHistory history_of(const CoordinatorStart& start, std::uint64_t generation,
                            std::shared_ptr<const core::Checkpoint> resume,
                            std::optional<core::RunStats> before);

// A CoordinatorKeeper supervises the leader's coordinator for one term. It tells the coordinator
// about the lease, the machines and a stop, and kills it if it freezes.
//
// Invariant: only the coordinator that this leader has asked for runs, and only once the map with
// its number is committed.
class CoordinatorKeeper {
 public:
  CoordinatorKeeper(Parts parts, const Reports& reports) : parts_(parts), reports_(reports) {}

  // Ends the present coordinator. The one that `map` names starts at `not_before` or later.
  void replace(const ClusterMap& map, Time not_before);
  void add_loss(const core::Failure& loss);
  // Returns true if it has started a coordinator. `is_current` is as in Planner::match().
  bool match(const ClusterMap& map, Time lease, bool is_current);

 private:
  bool may_start(const ClusterMap& map, bool is_current);
  void start(const ClusterMap& map, Time lease);
  void inform(const ClusterMap& map, Time lease);
  void end_if_frozen(const Child& child);

  Parts parts_;
  const Reports& reports_;
  std::optional<std::uint64_t> wanted_;  // The coordinator that has yet to start.
  Time not_before_{};
  std::vector<core::Failure> losses_;
  // What the coordinator has been told.
  Stamp stamp_;
  std::vector<core::Machine> machines_;
  Time lease_{};
  std::optional<RunEnd> stopping_;
  std::optional<Time> suspected_;  // Time at which its silence became too long.
};

}  // namespace paceline::cluster
