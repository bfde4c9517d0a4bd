#include "paceline/cluster/cluster_map.h"

#include <algorithm>

namespace paceline::cluster {
namespace {

bool is_present(const Host& host) {
  return host.presence == Presence::Active || host.presence == Presence::Leaving;
}

std::optional<HostId> place_of(const ClusterMap& map, NodeId node) {
  if (node == kCoordinator || node == kEvaluator) return map.leader;
  if (node.role == Role::Worker) {
    const auto found = std::ranges::find_if(map.hosts, [&](const Host& host) {
      return node.index >= host.first_worker && node.index - host.first_worker < host.offer.workers;
    });
    return found == map.hosts.end() ? std::nullopt : std::optional(found->id);
  }
  if (node.role != Role::Server || node.index >= map.shards.size()) return std::nullopt;
  return map.shards[node.index];
}

}  // namespace

const Host* ClusterMap::find(HostId id) const {
  const auto found = std::ranges::lower_bound(hosts, id, {}, &Host::id);
  return found != hosts.end() && found->id == id ? &*found : nullptr;
}

Host* ClusterMap::find(HostId id) {
  const auto found = std::ranges::lower_bound(hosts, id, {}, &Host::id);
  return found != hosts.end() && found->id == id ? &*found : nullptr;
}

const Host* ClusterMap::find_key(const std::string& key) const {
  const auto found =
      std::ranges::find_if(hosts, [&](const Host& host) { return host.offer.key == key; });
  return found == hosts.end() ? nullptr : &*found;
}

std::optional<HostId> ClusterMap::host_of(NodeId node) const {
  const std::optional<HostId> id = place_of(*this, node);
  const Host* const host = id ? find(*id) : nullptr;
  return host != nullptr && is_present(*host) ? id : std::nullopt;
}

std::vector<core::Machine> ClusterMap::machines(HostId here) const {
  std::vector<core::Machine> all;
  for (const Host& host : hosts) {
    core::Machine& machine =
        all.emplace_back(core::Machine{.first_worker = host.first_worker,
                                       .workers = host.offer.workers,
                                       .is_local = host.id == here,
                                       .is_present = is_present(host),
                                       .bytes_per_second = host.offer.bytes_per_second});
    machine.id = host.id;
    machine.round_trip = 1e-6 * host.offer.round_trip_microseconds;
    if (main_worker - host.first_worker < host.offer.workers) machine.main_worker = main_worker;
    machine.is_trusted = host.is_trusted;
    if (wants_checkpoints())
      machine.checkpoint = host.id == here ? host.offer.checkpoint : offered_checkpoint(host);
    for (std::uint32_t index = 0; index < shards.size(); ++index) {
      if (shards[index] == host.id) machine.servers.push_back(index);
    }
  }
  return all;
}

}  // namespace paceline::cluster
