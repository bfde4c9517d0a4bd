#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/cluster/cluster_map.h"
#include "paceline/sim/scenario.h"
#include "paceline/sim/world.h"

namespace paceline::sim {

// A Pid names a simulated process. A restart gives a new one.
using Pid = std::uint32_t;

// The Topology knows where each process runs, and who can reach whom. It follows the rules of
// net/gateway.h.
class Topology {
 public:
  Topology(const World& world, const Scenario& scenario);  // Both outlive the topology.

  // ---- processes
  void add(Pid pid, NodeId node, Site site);  // Processes start in the order of their pids.
  void remove(Pid pid);
  NodeId node_of(Pid pid) const { return places_[pid].node; }
  Site site_of(Pid pid) const { return places_[pid].site; }
  // Returns the living processes of that node on all hosts, in the order of their start.
  std::vector<Pid> processes_at(NodeId node) const;
  // Returns the process that answers if `from` dials that node: one on its own host, or else the
  // one to which both gateways lead.
  std::optional<Pid> find(Pid from, NodeId node) const;
  // Returns true if the gateway of `own` has no objection to a link between the two.
  bool allows(Pid own, Pid peer) const;

  // ---- hosts
  Site site_of_key(const std::string& key) const { return by_key_.at(key); }
  // These two return null if the gateway of `asker` does not know the other host.
  std::optional<Site> site_of_host(Site asker, HostId id) const;
  std::optional<HostId> id_of(Site asker, Site other) const;
  // The gateway follows this map from now on. With null it refuses everybody.
  void route(Site site, std::shared_ptr<const cluster::ClusterMap> map);
  const cluster::ClusterMap* routes(Site site) const { return sites_[site].routes.get(); }
  void switch_off(Site site) { sites_[site].is_on = false; }
  bool is_open(Site from, Site to) const;  // Packets get through in this direction.
  bool is_reachable(Site site) const { return site == 0 || scenario_.hosts[site].is_reachable; }

 private:
  struct Place {
    NodeId node;
    Site site = 0;
  };
  struct Gateway {
    std::shared_ptr<const cluster::ClusterMap> routes;
    bool is_on = true;
  };

  const World& world_;
  const Scenario& scenario_;
  std::vector<Place> places_;
  std::map<NodeId, std::vector<Pid>> living_;
  std::vector<Gateway> sites_;
  std::map<std::string, Site> by_key_;
};

// The agent at that site has this key, which is also its name.
std::string key_of(Site site);

}  // namespace paceline::sim
