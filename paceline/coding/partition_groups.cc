#include "paceline/coding/partition_groups.h"

#include <algorithm>
#include <map>
#include <numeric>
#include <tuple>
#include <utility>

namespace paceline::coding {
namespace {

using Indices = std::vector<std::uint32_t>;

// A group whose workers are chosen, while it collects its partitions.
struct Team {
  PartitionGroup group;
  Indices held;  // Holdings of each of its workers.
  std::uint64_t samples = 0;
};

// Returns the most teams that can each have `size` workers of different hosts.
std::size_t count_teams(const std::map<std::uint32_t, Indices>& by_host, std::size_t size,
                        std::size_t max_teams) {
  const auto fits = [&](std::size_t teams) {
    std::size_t usable = 0;
    for (const auto& [host, workers] : by_host) usable += std::min(workers.size(), teams);
    return usable >= teams * size;
  };
  std::size_t teams = 1;
  while (teams < max_teams && fits(teams + 1)) ++teams;
  return teams;
}

// Adds the teams of the workers that have the same holdings. No team gets two workers of one host.
void add_teams(const Indices& held, const std::map<std::uint32_t, Indices>& by_host,
               std::size_t team_size, std::vector<Team>& teams) {
  const std::size_t count = count_teams(by_host, std::min(team_size, by_host.size()), held.size());
  std::vector<std::pair<std::size_t, std::uint32_t>> queue;  // With each one's place on its host.
  for (const auto& [host, workers] : by_host) {
    for (std::size_t place = 0; place < std::min(workers.size(), count); ++place)
      queue.emplace_back(place, workers[place]);
  }
  // Without stragglers a team needs one worker. Each host then gets a team before any gets two.
  if (team_size == 1) {
    std::ranges::sort(queue);
    queue.resize(count);
  }
  const std::size_t first = teams.size();
  teams.resize(first + count, Team{.group = {}, .held = held});
  for (std::size_t i = 0; i < queue.size(); ++i)
    teams[first + i % count].group.workers.push_back(queue[i].second);
}

// Partitions with few holders choose first, and then large ones. A full team is preferred, because
// a smaller one tolerates fewer stragglers. Of two short teams, the one with fewer holdings takes
// the partition, so that the other can reinforce it. It also wins a tie, because it has fewer
// chances to get any work.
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
    return std::tuple(lacking, lacking > 0 ? team->held.size() : 0, team->samples,
                      team->held.size());
  };
  for (const std::uint32_t partition : order) {
    if (holders[partition].empty()) continue;
    Team& team = **std::ranges::min_element(holders[partition], {}, cost);
    team.group.partitions.push_back(partition);
    team.samples += sizes[partition];
  }
}

// The worker joins the smallest group whose partitions it holds, unless its host is there already.
void reinforce(std::vector<PartitionGroup>& groups, std::uint32_t worker, const Indices& held,
               const Indices& hosts) {
  const auto is_neighbour = [&](std::uint32_t other) { return hosts[other] == hosts[worker]; };
  PartitionGroup* smallest = nullptr;
  for (PartitionGroup& group : groups) {
    if (!std::ranges::includes(held, group.partitions)) continue;
    if (std::ranges::any_of(group.workers, is_neighbour)) continue;
    if (smallest == nullptr || group.workers.size() < smallest->workers.size()) smallest = &group;
  }
  if (smallest != nullptr) smallest->workers.push_back(worker);
}

}  // namespace

std::vector<PartitionGroup> group_by_partitions(std::span<const std::uint64_t> sizes,
                                                std::span<const Indices> holdings,
                                                std::uint32_t stragglers, Indices hosts) {
  if (std::ranges::adjacent_find(hosts, std::not_equal_to{}) == hosts.end()) {
    hosts.resize(holdings.size());
    std::iota(hosts.begin(), hosts.end(), 0U);
  }
  std::map<Indices, std::map<std::uint32_t, Indices>> peers;  // By their holdings, and their host.
  for (std::uint32_t worker = 0; worker < holdings.size(); ++worker) {
    if (!holdings[worker].empty()) peers[holdings[worker]][hosts[worker]].push_back(worker);
  }
  const std::size_t team_size = std::size_t{stragglers} + 1;
  std::vector<Team> teams;
  for (const auto& [held, by_host] : peers) add_teams(held, by_host, team_size, teams);
  deal_partitions(sizes, team_size, teams);

  std::vector<PartitionGroup> groups;
  std::vector<bool> is_employed(holdings.size());
  for (Team& team : teams) {
    if (team.group.partitions.empty()) continue;
    std::ranges::sort(team.group.partitions);
    for (const std::uint32_t worker : team.group.workers) is_employed[worker] = true;
    groups.push_back(team.group);
  }
  std::ranges::sort(groups, {}, &PartitionGroup::partitions);
  for (std::uint32_t worker = 0; worker < holdings.size() && stragglers > 0; ++worker) {
    if (!is_employed[worker]) reinforce(groups, worker, holdings[worker], hosts);
  }
  for (PartitionGroup& group : groups) std::ranges::sort(group.workers);
  return groups;
}

}  // namespace paceline::coding
