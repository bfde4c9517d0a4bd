#include "paceline/cluster/shard_planner.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"
#include "paceline/cluster/placement.h"
#include "paceline/cluster/restarts.h"

namespace paceline::cluster {

std::optional<Loss> ShardPlanner::find_loss(const ClusterMap& map,
                                            const core::RunStats* stats) const {
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    if (std::optional<Loss> loss = loss_of(map, index, stats)) return loss;
  }
  return std::nullopt;
}

std::optional<Loss> ShardPlanner::loss_of(const ClusterMap& map, std::uint32_t index,
                                          const core::RunStats* stats) const {
  const NodeId node = server_node(index);
  const HostId host = map.shards[index];
  const bool is_local = host == parts_.self;
  if (!map.host_of(node))
    return Loss{node, {.cause = cat("its machine ", name_of(map, host), " is gone")}, false};
  const ServerReport* const server = reports_.of_server(map, index);
  if (server != nullptr && server->death) {
    const Death& death = *server->death;
    if (death.exit_code == 0 && death.signal == 0) return std::nullopt;  // The run is ending.
    return Loss{node, death, is_local, server->has_given_up};
  }
  // A frozen server may wait for a dead disk. Its host kills it when the map has another one.
  if (stats == nullptr || index >= stats->server_silence.size()) return std::nullopt;
  const Duration silence = stats->server_silence[index];
  if (silence <= parts_.options.server_timeout) return std::nullopt;
  parts_.turn.notify(cat("warning: ", to_string(node), " has been silent for ",
                         fixed(to_seconds(silence), 0), " s"));
  return Loss{node, {0, kSigKill, "killed by signal 9 (SIGKILL)"}, is_local};
}

bool ShardPlanner::wants_new_generation(const ClusterMap& map) {
  const Options& options = parts_.options;
  const std::vector<HostId> wanted = place_shards(map, options);
  if (std::exchange(wanted_, wanted) != wanted) wanted_since_ = parts_.turn.now;
  // If the model needs fewer shards, the coordinator asks for them itself.
  if (wanted == map.shards || wanted.size() != map.shards.size()) return false;
  if (!std::ranges::all_of(map.shards, [&](HostId id) { return may_hold_shards(map, id); }))
    return true;
  // The first step waits for these machines, so the shards can still move at no cost.
  if (map.stage == Stage::New)
    return std::ranges::count(map.hosts, Presence::Active, &Host::presence) >= options.min_machines;
  // Hosts often come in groups, and one move is enough for them all.
  return parts_.turn.has_come(wanted_since_ + options.lost_after);
}

void ShardPlanner::begin_generation(ClusterMap& map) const {
  map.shards = place_shards(map, parts_.options);
  ++map.generation;
  if (map.stage == Stage::Training) map.stage = Stage::Restoring;
}

}  // namespace paceline::cluster
