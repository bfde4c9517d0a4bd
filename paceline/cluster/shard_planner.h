#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/reports.h"

namespace paceline::cluster {

// The run has lost its coordinator, or a server.
struct Loss {
  NodeId node;
  Death death;
  bool is_local = true;  // A loss on another host never ends the run.
  bool has_given_up = false;
};

// The leader decides with a ShardPlanner where the shards of a run under a policy are.
//
// Invariant: a shard changes its host only with a new generation.
class ShardPlanner {
 public:
  ShardPlanner(Parts parts, const Reports& reports) : parts_(parts), reports_(reports) {}

  // Returns the first lost server. `stats` may be null.
  std::optional<Loss> find_loss(const ClusterMap& map, const core::RunStats* stats) const;
  // Returns true if the servers should move to other hosts now.
  bool wants_new_generation(const ClusterMap& map);
  void begin_generation(ClusterMap& map) const;

 private:
  std::optional<Loss> loss_of(const ClusterMap& map, std::uint32_t index,
                              const core::RunStats* stats) const;

  Parts parts_;
  const Reports& reports_;
  std::vector<HostId> wanted_;  // The last result of place_shards().
  Time wanted_since_{};
};

}  // namespace paceline::cluster
