#pragma once

#include <optional>

#include "paceline/cluster/children.h"
#include "paceline/cluster/shard_planner.h"

// These pure functions say how a host exits once its run is over.
namespace paceline::cluster {

// The leader has decided that the run is over.
struct Termination {
  RunEnd end;
  Exit exit;
};

// The coordinator has ended, and none follows. `stopping` is the run's reason to stop, of which the
// coordinator may not have heard. `lost_server` is the loss that has made it fail.
Termination termination_after(const ClusterMap& map, const std::optional<RunEnd>& stopping,
                              const Child& coordinator, const std::optional<Loss>& lost_server,
                              const Options& options);

// The run ends at once, without saving.
Termination failure_termination(const ClusterMap& map, Error error,
                                std::optional<NodeId> culprit = {});
Termination forced_termination(const ClusterMap& map, const RunEnd& end);

// The owner's host exits with the run's code, wherever the run has ended. Other hosts exit with 0,
// or with 4 if the run has failed.
Exit follower_exit(const ClusterMap& map, HostId self, const RunEnd& end);

}  // namespace paceline::cluster
