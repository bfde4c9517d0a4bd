#include "paceline/cluster/placement.h"

#include <algorithm>
#include <functional>
#include <set>
#include <tuple>

#include "paceline/base/median.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {
namespace {

// Returns the hosts that may hold shards, except those whose link is much slower than the median.
std::set<HostId> well_connected_hosts(const ClusterMap& map) {
  constexpr std::uint64_t kMuchSlower = 4;
  std::set<HostId> hosts;
  std::vector<std::uint64_t> bandwidths;
  for (const Host& host : map.hosts) {
    if (!may_hold_shards(map, host.id)) continue;
    hosts.insert(host.id);
    if (host.offer.bytes_per_second > 0) bandwidths.push_back(host.offer.bytes_per_second);
  }
  if (bandwidths.empty()) return hosts;
  const std::uint64_t median = lower_median(bandwidths);
  std::erase_if(hosts, [&](HostId id) {
    const std::uint64_t bandwidth = map.find(id)->offer.bytes_per_second;
    return bandwidth > 0 && bandwidth < median / kMuchSlower;
  });
  return hosts;
}

bool has_room(const ClusterMap& map, HostId id, std::uint32_t server_hosts) {
  constexpr std::uint64_t kBytesOfAParameter = 20;  // With Adam's moments, a push and a snapshot.
  const std::uint64_t free = map.find(id)->offer.memory_bytes;
  return free == 0 || map.parameter_count / server_hosts <= free / kBytesOfAParameter;
}

}  // namespace

bool may_hold_shards(const ClusterMap& map, HostId id) {
  const Host* const host = map.find(id);
  return host != nullptr && host->presence == Presence::Active && host->is_trusted &&
         !host->is_unfit && !host->offer.is_secondary &&
         (!host->offer.address.empty() || id == map.leader);
}

std::uint32_t wanted_shards(const Options& options) {
  return std::max(options.servers, options.server_hosts);
}

std::vector<HostId> place_shards(const ClusterMap& map, const Options& options) {
  std::uint64_t count = wanted_shards(options);
  if (map.max_shards > 0) count = std::min(count, map.max_shards);
  std::vector<HostId> hosts;
  for (const Host& host : map.hosts) {
    if (may_hold_shards(map, host.id) && host.offer.workers > 0) hosts.push_back(host.id);
  }
  if (hosts.empty()) {  // The leader may be on its way out.
    const Host* const successor = successor_of(map, map.leader);
    const bool stays = successor == nullptr || may_hold_shards(map, map.leader);
    hosts.push_back(stays ? map.leader : successor->id);
  }
  const std::set<HostId> well_connected = well_connected_hosts(map);
  std::ranges::stable_sort(hosts, std::greater(), [&](HostId id) {
    return std::tuple(id == map.leader, holds_a_shard(map, id),
                      has_room(map, id, options.server_hosts), well_connected.contains(id));
  });
  hosts.resize(std::min<std::uint64_t>({hosts.size(), options.server_hosts, count}));
  std::ranges::sort(hosts);  // So a change of leader among these hosts moves nothing.
  std::vector<HostId> shards;
  for (std::size_t index = 0; index < count; ++index) shards.push_back(hosts[index % hosts.size()]);
  return shards;
}

std::vector<HostId> place_aggregators(const ClusterMap& map) {
  const auto active = std::ranges::count(map.hosts, Presence::Active, &Host::presence);
  if (static_cast<std::size_t>(active) < kHostsToSpread) return {};
  std::set<HostId> idle = well_connected_hosts(map);
  std::vector<HostId> shards = map.shards;
  shards.resize(std::min<std::size_t>(idle.size(), kMaxShards));
  std::vector<std::size_t> vacant;
  for (std::size_t index = 0; index < shards.size(); ++index) {
    if (index >= map.shards.size() || idle.erase(shards[index]) == 0) vacant.push_back(index);
  }
  for (const std::size_t index : vacant) shards[index] = idle.extract(idle.begin()).value();
  return shards;
}

}  // namespace paceline::cluster
