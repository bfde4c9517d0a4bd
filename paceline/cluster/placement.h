#pragma once

#include <cstdint>
#include <vector>

#include "paceline/cluster/agent.h"
#include "paceline/cluster/cluster_map.h"

// These pure functions say where servers and aggregators belong. Each step needs all servers, so
// each host with a server can stop the run. That is why one host has them all by default (ADR 29).
namespace paceline::cluster {

// With fewer hosts, all bytes cross the same link wherever the shards are.
inline constexpr std::size_t kHostsToSpread = 3;

// Returns true if the host is active and trusted, and others can reach it.
bool may_hold_shards(const ClusterMap& map, HostId host);

// Returns the number of shards, unless the model is too small for them.
std::uint32_t wanted_shards(const Options& options);

// Returns the host of each server. It chooses up to Options::server_hosts hosts that have workers:
// first the leader, then those that have servers already, and then those with enough memory and
// fast links. Without such a host, the leader gets all servers.
std::vector<HostId> place_shards(const ClusterMap& map, const Options& options);

// Returns one aggregator for each suitable host, or none in a small run. Few of them change place.
std::vector<HostId> place_aggregators(const ClusterMap& map);

}  // namespace paceline::cluster
