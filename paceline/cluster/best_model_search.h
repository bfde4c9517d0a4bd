#pragma once

#include <map>
#include <optional>

#include "paceline/cluster/parts.h"

namespace paceline::cluster {

// A coordinator reads the loss to beat from the best model on its own disk. After a change of
// leader, another host may have a better one. A BestModelSearch fetches that model before the
// coordinator starts, so the two never write the file at the same time.
//
// Invariants: (1) it waits for no lost host, because training does not need that model; (2) it asks
// a host at most three times for the same model.
class BestModelSearch {
 public:
  explicit BestModelSearch(Parts parts) : parts_(parts) {}

  // Call it while this host has no coordinator. Returns true if the next one must wait.
  bool advance(const ClusterMap& map);
  void take(const CheckpointFetched& fetched);

 private:
  // The fetches of one model from one host.
  struct Attempts {
    std::optional<double> loss = {};
    int left = 0;
    Time retry_at{};
  };

  const Host* find_source(const ClusterMap& map);

  Parts parts_;
  core::SavedProgress fetched_;  // The map lists it only after the next coordinator has read it.
  std::map<HostId, Attempts> attempts_;
  std::optional<FetchCheckpoint> fetch_;
};

// Returns the model with the lowest loss that the map lists for another host, also for a lost one.
std::optional<core::RemoteBestModel> best_model_elsewhere(const ClusterMap& map, HostId self);

}  // namespace paceline::cluster
