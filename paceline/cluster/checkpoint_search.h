#pragma once

#include <map>
#include <optional>
#include <string>

#include "paceline/cluster/parts.h"

namespace paceline::core::agent {

// Only a leader writes checkpoints, so after a change of leader the newest one may be on another
// disk. The map says which host has which checkpoint. A coordinator that would go on from an older
// model waits instead. A CheckpointSearch then fetches the newer checkpoint for the next
// coordinator, or waits for its host. If neither works, it clears that checkpoint in the map, which
// ends the coordinator's wait.
//
// Invariants: (1) it waits at most Options::rejoin_timeout for a host; (2) one fetch runs at a
// time.
class CheckpointSearch {
 public:
  explicit CheckpointSearch(Parts parts) : parts_(parts) {}

  void take(const CheckpointFetched& fetched);
  // `stats` are those of this host's coordinator, or null. Returns true if this host has got a
  // newer checkpoint, so the run needs a new coordinator.
  bool advance(ClusterMap& map, const RunStats* stats);

 private:
  struct Wait {
    Time since{};
    Time retry_at{};
    bool is_announced = false;
  };

  bool finish_fetch(ClusterMap& map, bool is_awaited);
  void search(ClusterMap& map, std::uint64_t beyond);
  void give_up(const ClusterMap& map, Host& host, const std::string& why);

  Parts parts_;
  std::map<HostId, Wait> waits_;  // The hosts with a newer checkpoint.
  std::optional<HostId> fetching_;
  std::optional<CheckpointFetched> fetched_;
};

}  // namespace paceline::core::agent
