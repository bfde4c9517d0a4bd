#pragma once

#include <map>
#include <optional>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/restarts.h"

namespace paceline::cluster {

// Servers supervises the servers, or the aggregator, that the map puts on this host.
//
// Invariant: a server starts once in each generation, because a second one would be empty. An
// aggregator has nothing to lose, so it restarts without asking the leader.
class Servers {
 public:
  explicit Servers(Parts parts) : parts_(parts), deaths_(parts.options.restarts) {}

  void match(const ClusterMap& map);
  void add_to(HostReport& report) const;
  // Ends all processes. The servers that `map` puts here count as lost.
  void start_anew(const ClusterMap& map);

 private:
  struct Aggregator {
    Restarts restarts;
    std::optional<Time> due = Time{};  // Start time. Null means never.
  };

  void dismiss_unwanted(const ClusterMap& map);
  void keep_server(const ClusterMap& map, NodeId node);
  void keep_aggregator(const ClusterMap& map, NodeId node);

  Parts parts_;
  std::map<NodeId, ServerReport> servers_;  // Those that have started.
  std::map<NodeId, Aggregator> aggregators_;
  Restarts deaths_;  // Deaths of all servers.
  bool is_unfit_ = false;
};

}  // namespace paceline::cluster
