#include "paceline/algo/coding/partition_groups.h"

#include <algorithm>
#include <map>
#include <numeric>
#include <tuple>
#include <utility>

namespace paceline::coding {
namespace {

// A group whose workers are chosen, while it collects its partitions.
struct Team {
  PartitionGroup group;
  std::vector<std::uint32_t> held;  // Holdings of each of its workers.
  std::uint64_t samples = 0;
};

std::vector<Team> form_teams(std::span<const std::vector<std::uint32_t>> holdings,
                             std::size_t team_size) {
  std::map<std::vector<std::uint32_t>, std::vector<std::uint32_t>> peers;
  for (std::uint32_t worker = 0; worker < holdings.size(); ++worker) {
    if (!holdings[worker].empty()) peers[holdings[worker]].push_back(worker);
  }
  std::vector<Team> teams;
  for (const auto& [held, workers] : peers) {
    const std::size_t first = teams.size();
    const auto count = std::clamp<std::size_t>(workers.size() / team_size, 1, held.size());
    teams.resize(first + count, Team{.group = {}, .held = held});
    // Without stragglers, a second worker of a team would only repeat the first one.
    const std::size_t employed = team_size == 1 ? count : workers.size();
    for (std::size_t i = 0; i < employed; ++i)
      teams[first + i % count].group.workers.push_back(workers[i]);
  }
  return teams;
}

// Partitions with few holders choose first, and then large ones. A full team is preferred, because
// a smaller one tolerates fewer stragglers. Of two short teams, the one with fewer holdings takes
// the partition, so that the other can reinforce it.
void deal_partitions(std::span<const std::uint64_t> sizes, std::size_t team_size,
                     std::vector<Team>& teams) {
  std::vector<std::vector<Team*>> holders(sizes.size());
  for (Team& team : teams) {
    for (const std::uint32_t partition : team.held) holders[partition].push_back(&team);
  }
  std::vector<std::uint32_t> order(sizes.size());
  std::iota(order.begin(), order.end(), 0U);
  std::ranges::stable_sort(order, [&](std::uint32_t a, std::uint32_t b) {
    return std::pair(holders[a].size(), sizes[b]) < std::pair(holders[b].size(), sizes[a]);
  });
  const auto cost = [&](const Team* team) {
    const std::size_t lacking = team_size - std::min(team_size, team->group.workers.size());
    return std::tuple(lacking, lacking > 0 ? team->held.size() : 0, team->samples);
  };
  for (const std::uint32_t partition : order) {
    if (holders[partition].empty()) continue;
    Team& team = **std::ranges::min_element(holders[partition], {}, cost);
    team.group.partitions.push_back(partition);
    team.samples += sizes[partition];
  }
}

// The worker joins the smallest group whose partitions it holds, if there is one.
void reinforce(std::vector<PartitionGroup>& groups, std::uint32_t worker,
               const std::vector<std::uint32_t>& held) {
  PartitionGroup* smallest = nullptr;
  for (PartitionGroup& group : groups) {
    if (!std::ranges::includes(held, group.partitions)) continue;
    if (smallest == nullptr || group.workers.size() < smallest->workers.size()) smallest = &group;
  }
  if (smallest == nullptr) return;
  smallest->workers.insert(std::ranges::lower_bound(smallest->workers, worker), worker);
}

}  // namespace

std::vector<PartitionGroup> group_by_partitions(
    std::span<const std::uint64_t> sizes, std::span<const std::vector<std::uint32_t>> holdings,
    std::uint32_t stragglers) {
  const std::size_t team_size = std::size_t{stragglers} + 1;
  std::vector<Team> teams = form_teams(holdings, team_size);
  deal_partitions(sizes, team_size, teams);
  std::vector<PartitionGroup> groups;
  for (Team& team : teams) {
    std::ranges::sort(team.group.partitions);
    if (!team.group.partitions.empty()) groups.push_back(team.group);
  }
  std::ranges::sort(groups, {}, &PartitionGroup::partitions);
  for (const Team& team : teams) {
    if (stragglers == 0 || !team.group.partitions.empty()) continue;
    for (const std::uint32_t worker : team.group.workers) reinforce(groups, worker, team.held);
  }
  return groups;
}

}  // namespace paceline::coding
