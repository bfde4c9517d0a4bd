#include "paceline/sim/topology.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::sim {

std::string key_of(Site site) { return cat("host-", site); }

Topology::Topology(const World& world, const Scenario& scenario)
    : world_(world), scenario_(scenario), sites_(scenario.sites()) {
  for (Site site = 0; site < sites_.size(); ++site) by_key_[key_of(site)] = site;
}

void Topology::add(Pid pid, NodeId node, Site site) {
  PACELINE_CHECK(pid == places_.size(), "processes start in the order of their pids");
  places_.push_back({node, site});
  living_[node].push_back(pid);
}

void Topology::remove(Pid pid) { std::erase(living_[node_of(pid)], pid); }

std::vector<Pid> Topology::processes_at(NodeId node) const {
  const auto found = living_.find(node);
  return found == living_.end() ? std::vector<Pid>{} : found->second;
}

std::optional<Pid> Topology::find(Pid from, NodeId node) const {
  std::optional<Pid> local;
  std::optional<Pid> remote;
  for (const Pid pid : processes_at(node)) {
    if (site_of(pid) == site_of(from)) {
      local = pid;
    } else if (is_reachable(site_of(pid)) && allows(from, pid) && allows(pid, from)) {
      remote = pid;
    }
  }
  return local ? local : remote;
}

bool Topology::allows(Pid own, Pid peer) const {
  if (site_of(own) == site_of(peer)) return true;
  const cluster::ClusterMap* const map = routes(site_of(own));
  const auto belongs = [&](Pid pid) {
    const std::optional<HostId> host = map->host_of(node_of(pid));
    return host && site_of_host(site_of(own), *host) == site_of(pid);
  };
  return map != nullptr && belongs(own) && belongs(peer);
}

// Two hosts that go on alone may each give the same id to another host, so the key decides.
std::optional<Site> Topology::site_of_host(Site asker, HostId id) const {
  const cluster::Host* const host = routes(asker) ? routes(asker)->find(id) : nullptr;
  return host == nullptr ? std::nullopt : std::optional(by_key_.at(host->offer.key));
}

void Topology::route(Site site, std::shared_ptr<const cluster::ClusterMap> map) {
  sites_[site].routes = std::move(map);
}

std::optional<HostId> Topology::id_of(Site asker, Site other) const {
  const cluster::Host* const host =
      routes(asker) ? routes(asker)->find_key(key_of(other)) : nullptr;
  return host == nullptr ? std::nullopt : std::optional(host->id);
}

bool Topology::is_open(Site from, Site to) const {
  if (from == to) return true;
  const Time now = world_.now();
  return sites_[from].is_on && sites_[to].is_on &&
         std::ranges::none_of(scenario_.host_cuts, [&](const HostCut& cut) {
           return cut.from == from && cut.to == to && cut.begin <= now && now < cut.end;
         });
}

}  // namespace paceline::sim
