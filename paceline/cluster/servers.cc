#include "paceline/cluster/servers.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::core::agent {
namespace {

constexpr Duration kTakeOver = std::chrono::seconds(10);  // Time limit for a backup.

Life life_of(const ServerReport& report) { return {report.generation, report.takeovers}; }

}  // namespace

void Servers::match(const ClusterMap& map) {
  dismiss_unwanted(map);
  const auto is_here = [&](const Shard& shard) {
    return shard.primary == parts_.self || shard.backup == parts_.self;
  };
  // A correct leader never exceeds this limit. It keeps a malicious leader from starting any number
  // of processes here.
  const bool averages = parts_.options.engine == Engine::Lockstep;
  const std::uint32_t limit = averages ? 1 : std::max(parts_.options.servers, kMaxAutoShards);
  if (std::ranges::count_if(map.shards, is_here) > limit) return;
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    const Shard& shard = map.shards[index];
    if (!is_here(shard)) continue;
    const Life server{map.generation, shard.takeovers};
    const Life backup{map.generation, shard.backups};
    if (is_wanted(map, server_node(index), server)) {
      map.engine == Engine::ParameterServer ? hold(map, index)
                                            : keep_spare(map, server_node(index), server);
    }
    if (shard.backup == parts_.self && is_wanted(map, backup_node(index), backup)) {
      keep_spare(map, backup_node(index), backup);
    }
  }
}

bool Servers::is_wanted(const ClusterMap& map, NodeId node, Life life) const {
  if (node.index >= map.shards.size() || life.generation != map.generation) return false;
  const Shard& shard = map.shards[node.index];
  const bool is_here = map.host_of(node) == parts_.self;
  if (node.role == Role::Server) return is_here && life.number == shard.takeovers;
  // A promoted backup stays until begin() has made it the server.
  const auto held = held_.find(node.index);
  const bool is_promoted = shard.primary == parts_.self && shard.takeovers > 0 &&
                           (held == held_.end() || !held->second.has_begun);
  return (is_here || is_promoted) && life.number == shard.backups;
}

void Servers::dismiss_unwanted(const ClusterMap& map) {
  std::erase_if(held_, [&](const auto& each) {
    return !is_wanted(map, server_node(each.first), life_of(each.second.report));
  });
  std::erase_if(spares_,
                [&](const auto& each) { return !is_wanted(map, each.first, each.second.life); });
  for (const NodeId node : parts_.children.nodes()) {
    if (node.role != Role::Server && node.role != Role::Backup) continue;
    if (!is_wanted(map, node, parts_.children.find(node)->life)) parts_.children.dismiss(node);
  }
}

void Servers::hold(const ClusterMap& map, std::uint32_t index) {
  const Shard& shard = map.shards[index];
  const Held fresh{{.index = index, .generation = map.generation, .takeovers = shard.takeovers}};
  Held& held = held_.try_emplace(index, fresh).first->second;
  if (!held.has_begun) begin(map, held);
  Child* const child = parts_.children.find(server_node(index));
  if (child == nullptr || held.report.death) return;
  listen(shard, held, *child);
  release_copies(shard, held);
  const bool is_taking_over = shard.takeovers > 0 && !child->listens;
  if (child->ended) {
    held.report.death = death_of(*child->ended);
    held.report.has_given_up = child->stop && !is_taking_over;
    // A backup that fails to take over has not ended well, whatever its exit code says.
    if (is_taking_over && child->has_ended_well()) held.report.death->signal = kSigKill;
    if (child->has_ended_well()) return;
    is_unfit_ |= !deaths_.after_death(parts_.turn.now, child->ended->signal);
  } else if (is_taking_over && parts_.turn.has_come(child->since + kTakeOver)) {
    held.report.death = Death{0, kSigKill, "its backup has not taken over in time"};
    parts_.children.dismiss(server_node(index));
  }
}

void Servers::begin(const ClusterMap& map, Held& held) {
  const NodeId server = server_node(held.report.index);
  const NodeId backup = backup_node(held.report.index);
  if (!parts_.children.is_free(server)) return;
  held.has_begun = true;
  if (held.report.takeovers == 0) return spawn(map, server, life_of(held.report));
  spares_.erase(backup);
  if (parts_.children.living(backup) == nullptr) {
    held.report.death = Death{0, kSigKill, "its backup is lost too"};
    return;
  }
  parts_.children.rename(backup, server, life_of(held.report));
  parts_.children.tell(server, TakeOver{});
}

void Servers::listen(const Shard& shard, Held& held, Child& child) {
  ServerReport& report = held.report;
  report.listens = child.listens;
  for (const Replicated& replicated : std::exchange(child.replicated, {})) {
    report.copy = replicated.copy;
    report.is_replicated = replicated.is_replicated;
    report.backups = shard.backups;
    if (held.copies.empty() || held.copies.back() != report.copy)
      held.copies.push_back(report.copy);
  }
  if (!std::exchange(child.hands_over, false)) return;
  if (!parts_.options.can_have_backups) {
    return parts_.turn.notify(
        cat(to_string(server_node(report.index)), " stays: a low-rank code has no backups"));
  }
  report.hands_over = true;
  spares_.erase(backup_node(report.index));  // The backup restarts even if its budget is used up.
}

// Tells the server which copies to a backup it need not wait for any more. The leader reads the
// reports in order, so it will never promote a copy that is older than the one in the map.
void Servers::release_copies(const Shard& shard, Held& held) {
  std::vector<std::uint64_t>& copies = held.copies;
  auto end = copies.begin();
  for (auto copy = copies.begin(); copy != copies.end(); ++copy) {
    if (*copy == shard.synced) end = copy;
    if (*copy == shard.dropped) end = copy + 1;
  }
  for (auto copy = copies.begin(); copy != end; ++copy) {
    parts_.children.tell(server_node(held.report.index), BackupDropped{*copy});
  }
  copies.erase(copies.begin(), end);
}

void Servers::keep_spare(const ClusterMap& map, NodeId node, Life life) {
  Spare& spare =
      spares_.try_emplace(node, Spare{life, Restarts(parts_.options.restarts)}).first->second;
  if (const Child* const child = parts_.children.find(node); child != nullptr && child->ended) {
    spare.due.reset();
    if (!child->has_ended_well() && !map.stopping) {
      spare.due = spare.restarts.after_death(parts_.turn.now, child->ended->signal);
      is_unfit_ |= !spare.due;
      parts_.turn.notify(cat(node.role == Role::Backup ? "the " : "", to_string(node), " is lost: ",
                             child->ended->cause, spare.due ? "; it is started again" : ""));
    }
    parts_.children.dismiss(node);
  }
  if (spare.due && parts_.children.is_free(node) && parts_.turn.has_come(*spare.due)) {
    spawn(map, node, life);
  }
}

void Servers::spawn(const ClusterMap& map, NodeId node, Life life) {
  parts_.children.spawn({.node = node, .generation = map.generation}, life);
}

void Servers::add_to(HostReport& report) const {
  for (const auto& [index, held] : held_) report.servers.push_back(held.report);
  report.is_unfit = is_unfit_;
}

void Servers::start_anew(const ClusterMap& map) {
  for (const NodeId node : parts_.children.nodes()) {
    if (node.role == Role::Server || node.role == Role::Backup) parts_.children.dismiss(node);
  }
  spares_.clear();
  held_.clear();
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    if (map.engine != Engine::ParameterServer || map.shards[index].primary != parts_.self) continue;
    held_[index] = {.report = {.index = index,
                               .generation = map.generation,
                               .takeovers = map.shards[index].takeovers,
                               .death = Death{0, kSigKill, "its machine has trained alone"}},
                    .has_begun = true};
  }
}

}  // namespace paceline::core::agent
