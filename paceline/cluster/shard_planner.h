#pragma once

#include <cstdint>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/reports.h"

namespace paceline::core::agent {

// The run has lost its coordinator, or a server with the only copy of a shard.
struct Loss {
  NodeId node;
  Death death;
  bool is_local = true;  // A loss on another host never ends the run.
  bool has_given_up = false;
};

// The leader decides with a ShardPlanner where the shards of a run under a policy are.
//
// Invariant: within a generation a shard changes its host only to a synced backup.
class ShardPlanner {
 public:
  ShardPlanner(Parts parts, const Reports& reports) : parts_(parts), reports_(reports) {}

  // Follows what the servers say about their backups, and promotes the backups of lost servers.
  // Returns the first loss that no backup makes up for. `stats` may be null.
  std::optional<Loss> repair(ClusterMap& map, const RunStats* stats);
  // Gives the shards backups, and moves shards by way of their backups.
  void improve(ClusterMap& map);
  // Returns true if only a new generation gives the shards the right number and hosts.
  bool wants_new_generation(const ClusterMap& map);
  void begin_generation(ClusterMap& map);

  // The coordinator must hear this once the map is committed.
  std::vector<ProcessDied> take_deaths() { return std::exchange(deaths_, {}); }

 private:
  void follow_backup(ClusterMap& map, std::uint32_t index) const;
  std::optional<Loss> loss_of(const ClusterMap& map, std::uint32_t index, const RunStats* stats);
  std::optional<HostId> backup_for(const ClusterMap& map, const Shard& shard);
  void hand_over(ClusterMap& map, std::uint32_t index, bool was_told);
  void promote(Shard& shard);
  bool has_settled(const ClusterMap& map);

  Parts parts_;
  const Reports& reports_;
  std::vector<HostId> suitable_;
  Time suitable_since_{};
  Time trusts_stats_{};  // Time until which the stats may describe a former server.
  std::vector<ProcessDied> deaths_;
};

}  // namespace paceline::core::agent
