#pragma once

#include <map>
#include <optional>
#include <string>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/reports.h"

namespace paceline::cluster {

// After a change of leader, the newest checkpoint may be on another disk. Each host reports its
// checkpoints, and the map lists them. A coordinator that would go on from an older
// model waits instead. A CheckpointSearch then fetches the newer checkpoint for the next
// coordinator, or waits for its host. If neither works, it clears that checkpoint in the map, which
// ends the coordinator's wait.
//
// Invariants: (1) it waits at most Options::rejoin_timeout for a host; (2) one fetch runs at a
// time.
class CheckpointSearch {
 public:
  CheckpointSearch(Parts parts, const Reports& reports) : parts_(parts), reports_(reports) {}

  void take(const CheckpointFetched& fetched);
  void abandon_fetch();  // Another FetchCheckpoint has ended the one that was under way.
  // `stats` are those of this host's coordinator, or null. Returns true if this host has got a
  // newer checkpoint, so the run needs a new coordinator.
  bool advance(ClusterMap& map, const core::RunStats* stats);

 private:
  struct Wait {
    Time since{};
    Time retry_at{};
    bool is_announced = false;
  };

  void list_checkpoints(ClusterMap& map);
  bool finish_fetch(ClusterMap& map, bool is_awaited);
  // `trained` is the length of the training so far.
  void search(ClusterMap& map, const core::SavedProgress& beyond, Duration trained);
  Duration wait_limit(const ClusterMap& map, const Host& host, const core::SavedProgress& beyond,
                      Duration trained) const;
  void give_up(const ClusterMap& map, Host& host, const std::string& why);

  Parts parts_;
  const Reports& reports_;
  std::map<HostId, core::SavedProgress>
      listed_;                    // The last report of each host that the map has got.
  std::map<HostId, Wait> waits_;  // The hosts with a newer checkpoint.
  std::optional<FetchCheckpoint> fetching_;
  std::optional<CheckpointFetched> fetched_;
};

}  // namespace paceline::cluster
