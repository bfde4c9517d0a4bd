#include "paceline/cluster/shard_planner.h"

#include <algorithm>
#include <chrono>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"
#include "paceline/cluster/placement.h"
#include "paceline/cluster/restarts.h"

namespace paceline::core::agent {
namespace {

constexpr Duration kAgeOfStats = std::chrono::seconds(5);

void set_backup(Shard& shard, std::optional<HostId> host) {
  if (shard.backup == host) return;
  if (shard.synced != 0) shard.dropped = std::exchange(shard.synced, 0);
  shard.backup = host;
  ++shard.backups;
}

bool are_at(const std::vector<Shard>& shards, const std::vector<HostId>& hosts) {
  return std::ranges::equal(shards, hosts, {}, &Shard::primary);
}

}  // namespace

std::optional<Loss> ShardPlanner::repair(ClusterMap& map, const RunStats* stats) {
  std::vector<Loss> losses;
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    follow_backup(map, index);
    std::optional<Loss> loss = loss_of(map, index, stats);
    if (!loss) continue;
    if (map.shards[index].synced == 0 || (loss->has_given_up && loss->is_local)) return loss;
    losses.push_back(std::move(*loss));
  }
  for (const Loss& loss : losses) {
    promote(map.shards[loss.node.index]);
    deaths_.push_back(process_died(loss.node, loss.death, true));
    parts_.turn.notify(
        cat(to_string(loss.node), " is lost: ", loss.death.cause, "; its backup takes its place"));
  }
  return std::nullopt;
}

void ShardPlanner::follow_backup(ClusterMap& map, std::uint32_t index) const {
  Shard& shard = map.shards[index];
  if (!map.host_of(backup_node(index))) set_backup(shard, std::nullopt);
  const ServerReport* const server = reports_.of_server(map, index);
  if (server == nullptr || server->copy == 0) return;
  const bool counts = server->is_replicated && shard.backup && server->backups == shard.backups &&
                      server->copy != shard.dropped;
  shard.synced = counts ? server->copy : 0;
  if (!counts) shard.dropped = server->copy;
}

std::optional<Loss> ShardPlanner::loss_of(const ClusterMap& map, std::uint32_t index,
                                          const RunStats* stats) {
  const NodeId node = server_node(index);
  const Shard& shard = map.shards[index];
  const bool is_local = shard.primary == parts_.self;
  if (!map.host_of(node)) {
    return Loss{
        node, {.cause = cat("its machine ", name_of(map, shard.primary), " is gone")}, false};
  }
  const ServerReport* const server = reports_.of_server(map, index);
  if (server != nullptr && server->death) {
    const Death& death = *server->death;
    if (death.exit_code == 0 && death.signal == 0) return std::nullopt;  // The run is ending.
    // A backup that cannot take over has not crashed, so new servers may do better.
    const bool has_served = shard.takeovers == 0 || server->listens;
    return Loss{node, death, is_local && has_served, server->has_given_up};
  }
  // A frozen server may wait for a dead disk. Its host kills it when the map has another one.
  if (stats == nullptr || index >= stats->server_silence.size()) return std::nullopt;
  const Duration silence = stats->server_silence[index];
  const Options& options = parts_.options;
  if (silence <= (shard.synced != 0 ? options.lost_after : options.server_timeout) ||
      parts_.turn.now < trusts_stats_) {
    return std::nullopt;
  }
  parts_.turn.notify(
      cat(to_string(node), " has said nothing for ", fixed(to_seconds(silence), 0), " s"));
  return Loss{node, {0, kSigKill, "killed by signal 9 (SIGKILL)"}, is_local};
}

// Shard::backups stays, because the backup's host finds its backup by that number.
void ShardPlanner::promote(Shard& shard) {
  shard = {.primary = shard.backup.value_or(shard.primary),
           .takeovers = shard.takeovers + 1,
           .backups = shard.backups};
  trusts_stats_ = parts_.turn.now + kAgeOfStats;
}

// Returns true if the suitable hosts have not changed for a while. Hosts often come or go in
// groups, so a move that only improves the speed waits for that.
bool ShardPlanner::has_settled(const ClusterMap& map) {
  if (std::vector<HostId> hosts = suitable_hosts(map); hosts != suitable_) {
    suitable_ = std::move(hosts);
    suitable_since_ = parts_.turn.now;
  }
  return map.hosts.size() == 1 || parts_.turn.has_come(suitable_since_ + parts_.options.lost_after);
}

void ShardPlanner::improve(ClusterMap& map) {
  if (!parts_.options.can_have_backups) return;
  const bool is_settled = has_settled(map);
  const bool balances = is_settled && map.stage == Stage::Training && !wants_new_generation(map);
  const std::vector<HostId> targets = place_again(map, balances);
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    Shard& shard = map.shards[index];
    const ServerReport* const server = reports_.of_server(map, index);
    if (server == nullptr || !server->listens || server->death) continue;
    const bool is_usable = shard.synced != 0 && may_hold_shards(map, *shard.backup);
    if (targets[index] != shard.primary) {
      set_backup(shard, targets[index]);
    } else if (server->hands_over) {
      set_backup(shard, shard.backup.value_or(shard.primary));
    } else {
      if (is_settled || !is_usable) set_backup(shard, backup_for(map, shard));
      continue;
    }
    if (shard.synced != 0) hand_over(map, index, server->hands_over);
  }
}

std::optional<HostId> ShardPlanner::backup_for(const ClusterMap& map, const Shard& shard) {
  if (parts_.options.backups == Backups::Off) return std::nullopt;
  const std::optional<HostId> other = place_backup(suitable_, shard.primary);
  if (other && may_hold_shards(map, *other)) return other;
  return parts_.options.backups == Backups::On ? std::optional(shard.primary) : std::nullopt;
}

void ShardPlanner::hand_over(ClusterMap& map, std::uint32_t index, bool was_told) {
  const NodeId node = server_node(index);
  promote(map.shards[index]);
  if (!was_told) {
    return parts_.turn.notify(
        cat(to_string(node), " moves to ", name_of(map, map.shards[index].primary)));
  }
  deaths_.push_back(process_died(node, {0, kSigKill, "it was told to leave"}, true));
  parts_.turn.notify(
      cat(to_string(node), " has left: it was told to leave; its backup takes its place"));
}

bool ShardPlanner::wants_new_generation(const ClusterMap& map) {
  const Options& options = parts_.options;
  const std::uint32_t count = shard_count(map, options.servers);
  if (map.stage == Stage::New) {
    // The first step waits for these machines, so the shards can still move at no cost.
    const auto active = std::ranges::count(map.hosts, Presence::Active, &Host::presence);
    return options.min_machines > 1 && active >= options.min_machines &&
           (count != map.shards.size() || !are_at(map.shards, place_again(map, true)));
  }
  if (!options.can_have_backups && !are_at(map.shards, place_again(map, false))) return true;
  return !options.has_code && count > map.shards.size() && has_settled(map);
}

void ShardPlanner::begin_generation(ClusterMap& map) {
  // Under a code the workers keep a state for each shard, so their number stays.
  const bool keeps_shard_count = parts_.options.has_code && map.stage != Stage::New;
  map.shards = place_shards(map, keeps_shard_count ? static_cast<std::uint32_t>(map.shards.size())
                                                   : shard_count(map, parts_.options.servers));
  ++map.generation;
  if (map.stage == Stage::Training) map.stage = Stage::Restoring;
  deaths_.clear();
}

}  // namespace paceline::core::agent
