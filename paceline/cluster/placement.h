#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/cluster/cluster_map.h"
#include "paceline/core/run_stats.h"

// These pure functions say where shards, backups and aggregators belong.
namespace paceline::core::agent {

// With fewer hosts, all bytes cross the same link wherever the shards are. But two hosts that both
// have shards use both directions of that link at once. This pays for a large model.
inline constexpr std::size_t kHostsToSpread = 3;

// Marks the hosts that compute much more slowly than the median one, if the model is large. Their
// servers would delay each step of the fast workers, which also push most often.
void rate_hosts(ClusterMap& map, const RunStats& stats);

// Returns true if the host is active and trusted, and others can reach it.
bool may_hold_shards(const ClusterMap& map, HostId host);

// Returns the hosts that may hold shards, in their order, except those that are much slower than
// the others or too small. If there is none, it returns the leader.
std::vector<HostId> suitable_hosts(const ClusterMap& map);

// Returns how many shards a new generation gets. The configuration asks for `least`.
std::uint32_t shard_count(const ClusterMap& map, std::uint32_t least);

// Returns the hosts of `count` new shards. Each suitable host gets one, and the rest go by
// bandwidth and memory.
std::vector<Shard> place_shards(const ClusterMap& map, std::uint32_t count);

// Returns the host on which each of the map's shards should be. A shard moves if its host may not
// hold it. With `balances` it also moves if that relieves the busiest host.
std::vector<HostId> place_again(const ClusterMap& map, bool balances);

// Returns the host after `primary` in the ring of the `suitable` ones, or null if there is no
// other.
std::optional<HostId> place_backup(const std::vector<HostId>& suitable, HostId primary);

// Returns one aggregator for each suitable host, or none in a small run. Few of them change place.
std::vector<Shard> place_aggregators(const ClusterMap& map);

}  // namespace paceline::core::agent
