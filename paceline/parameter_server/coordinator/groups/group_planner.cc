#include "paceline/parameter_server/coordinator/groups/group_planner.h"

#include <algorithm>
#include <bitset>
#include <cmath>
#include <functional>
#include <map>
#include <numeric>
#include <set>
#include <tuple>
#include <utility>

#include "paceline/base/random.h"

namespace paceline::parameter_server {
namespace {

using Indices = std::vector<std::uint32_t>;
using Teams = std::vector<Indices>;  // Each worker is in one. A team without partitions is idle.
using PartitionSet = std::bitset<protocol::kMaxPartitions>;

constexpr std::int64_t kSearchEffort = 2'000'000;  // About one unit for each evaluated step time.

double samples_in(const GroupingProblem& problem) {
  return static_cast<double>(std::reduce(problem.sizes.begin(), problem.sizes.end()));
}

// Divides the partitions among given teams.
class Deal {
 public:
  Deal(const GroupingProblem& problem, const std::vector<PartitionSet>& held, const Teams& teams,
       std::int64_t& effort)
      : problem_(problem), effort_(effort), samples_(samples_in(problem)) {
    for (const Indices& workers : teams) {
      if (workers.empty()) continue;
      Team& team = teams_.emplace_back(Team{{workers, {}}, held[workers.front()]});
      for (const std::uint32_t worker : workers) team.held &= held[worker];
      team.missing_hosts = problem.missing_hosts(team.group);
    }
    find_candidates();
    deal();
    for (bool has_gained = true; has_gained && effort_ > 0;) has_gained = relieve_slowest();
    employ_required();
  }

  std::vector<PartitionGroup> groups() && {
    std::vector<PartitionGroup> groups;
    for (Team& team : teams_) {
      std::ranges::sort(team.group.workers);
      std::ranges::sort(team.group.partitions);
      if (!team.group.partitions.empty()) groups.push_back(std::move(team.group));
    }
    std::ranges::sort(groups, {}, &PartitionGroup::partitions);
    return groups;
  }

 private:
  struct Team {
    PartitionGroup group;
    PartitionSet held;
    std::uint32_t missing_hosts = 0;
    std::uint64_t samples = 0;
  };
  using Optional = std::optional<std::uint32_t>;

  // Returns the team's step time after it has taken one partition and given another one away.
  double seconds(const Team& team, Optional taken = {}, Optional given = {}) {
    const std::size_t count = team.group.partitions.size() + (taken ? 1 : 0) - (given ? 1 : 0);
    const std::uint64_t samples =
        team.samples + (taken ? problem_.sizes[*taken] : 0) - (given ? problem_.sizes[*given] : 0);
    const double share = static_cast<double>(samples) / samples_;
    double fastest = HUGE_VAL;
    for (const std::uint32_t worker : team.group.workers)
      fastest = std::min(fastest, problem_.workers[worker].cost.seconds(count, share));
    --effort_;
    return count == 0 ? 0 : fastest;
  }

  void move(std::uint32_t partition, Team* from, Team& to) {
    to.group.partitions.push_back(partition);
    to.samples += problem_.sizes[partition];
    if (from == nullptr) return;
    std::erase(from->group.partitions, partition);
    from->samples -= problem_.sizes[partition];
  }

  // Tolerance comes before speed, so only the fullest teams that hold a partition may take it.
  void find_candidates() {
    candidates_.resize(problem_.sizes.size());
    for (std::uint32_t partition = 0; partition < candidates_.size(); ++partition) {
      std::vector<Team*>& found = candidates_[partition];
      for (Team& team : teams_) {
        if (!team.held[partition]) continue;
        if (!found.empty() && team.missing_hosts < found.front()->missing_hosts) found.clear();
        if (found.empty() || team.missing_hosts == found.front()->missing_hosts)
          found.push_back(&team);
      }
      effort_ -= std::ssize(teams_);
    }
  }

  // Partitions with few candidates choose first, and then large ones.
  void deal() {
    Indices order(candidates_.size());
    std::iota(order.begin(), order.end(), 0U);
    std::ranges::stable_sort(order, [&](std::uint32_t a, std::uint32_t b) {
      return std::pair(candidates_[a].size(), problem_.sizes[b]) <
             std::pair(candidates_[b].size(), problem_.sizes[a]);
    });
    for (const std::uint32_t partition : order) {
      if (candidates_[partition].empty()) continue;
      const auto finish = [&](const Team* team) { return seconds(*team, partition); };
      move(partition, nullptr, **std::ranges::min_element(candidates_[partition], {}, finish));
    }
  }

  // Moves or swaps one partition of the slowest team. Returns false if that gains nothing.
  bool relieve_slowest() {
    if (teams_.empty()) return false;
    Team& slowest =
        *std::ranges::max_element(teams_, {}, [&](const Team& team) { return seconds(team); });
    double best = seconds(slowest);
    std::optional<std::tuple<std::uint32_t, Team*, Optional>> choice;
    const auto consider = [&](std::uint32_t given, Team* other, Optional taken) {
      const double time = std::max(seconds(slowest, taken, given), seconds(*other, given, taken));
      if (time >= best) return;
      best = time;
      choice = {given, other, taken};
    };
    for (const std::uint32_t given : slowest.group.partitions) {
      for (Team* const other : candidates_[given]) {
        if (other == &slowest) continue;
        consider(given, other, std::nullopt);
        for (const std::uint32_t taken : other->group.partitions) {
          const bool is_smaller = problem_.sizes[taken] < problem_.sizes[given];
          if (is_smaller && slowest.held[taken]) consider(given, other, taken);
        }
      }
    }
    if (!choice) return false;
    const auto [given, other, taken] = *choice;
    move(given, &slowest, *other);
    if (taken) move(*taken, other, slowest);
    return true;
  }

  // The required worker's team takes its smallest partition, if it has got none.
  void employ_required() {
    const auto team = std::ranges::find_if(teams_, [&](const Team& each) {
      return std::ranges::count(each.group.workers, problem_.required) > 0;
    });
    if (team == teams_.end() || !team->group.partitions.empty()) return;
    std::optional<std::tuple<std::uint64_t, std::uint32_t, Team*>> smallest;
    for (Team& owner : teams_) {
      for (const std::uint32_t partition : owner.group.partitions) {
        const std::tuple offer(problem_.sizes[partition], partition, &owner);
        if (team->held[partition] && (!smallest || offer < *smallest)) smallest = offer;
      }
    }
    if (smallest) move(std::get<1>(*smallest), std::get<2>(*smallest), *team);
  }

  const GroupingProblem& problem_;
  std::int64_t& effort_;
  double samples_;
  std::vector<Team> teams_;
  std::vector<std::vector<Team*>> candidates_;  // [partitions]
};

struct Plan {
  std::vector<PartitionGroup> groups;
  GroupScore score;
};

// Moves and swaps workers between teams, as long as that improves the score.
class TeamSearch {
 public:
  TeamSearch(const GroupingProblem& problem, std::int64_t& effort)
      : problem_(problem), effort_(effort) {
    for (const GroupingProblem::Worker& worker : problem.workers) {
      PartitionSet& held = held_.emplace_back();
      for (const std::uint32_t partition : worker.held) held.set(partition);
    }
  }

  // No team of the start has two workers of one host.
  Plan from(Indices team_of) && {
    consider(std::move(team_of));
    for (bool has_gained = true; has_gained && effort_ > 0;) has_gained = improve();
    return std::move(best_);
  }

 private:
  bool improve() {
    const auto count = static_cast<std::uint32_t>(team_of_.size());
    bool has_gained = false;
    for (std::uint32_t worker = 0; worker < count; ++worker) {
      for (std::uint32_t other = 0; other < count && effort_ > 0; ++other) {
        has_gained |= consider(moved(worker, other));
        if (other <= worker) continue;
        Indices swapped = team_of_;
        std::swap(swapped[worker], swapped[other]);
        has_gained |= consider(std::move(swapped));
      }
    }
    return has_gained;
  }

  // The worker joins the other one's team. If both are the same, it gets a team of its own.
  Indices moved(std::uint32_t worker, std::uint32_t other) const {
    Indices team_of = team_of_;
    team_of[worker] = team_of[other];
    if (worker != other) return team_of;
    const std::set<std::uint32_t> used(team_of.begin(), team_of.end());
    std::uint32_t unused = 0;
    while (used.contains(unused)) ++unused;
    if (unused < team_of.size()) team_of[worker] = unused;
    return team_of;
  }

  // Keeps these teams if they are the first or the best so far.
  bool consider(Indices team_of) {
    constexpr std::int64_t kEffortPerWorker = 30;  // For the allocations.
    effort_ -= kEffortPerWorker * std::ssize(team_of);
    if (team_of == team_of_) return false;
    Teams teams(team_of.size());
    std::set<std::pair<std::uint32_t, std::uint32_t>> hosts;  // With their teams.
    for (std::uint32_t worker = 0; worker < team_of.size(); ++worker) {
      if (!hosts.emplace(problem_.workers[worker].host, team_of[worker]).second) return false;
      teams[team_of[worker]].push_back(worker);
    }
    std::vector<PartitionGroup> groups = Deal(problem_, held_, teams, effort_).groups();
    GroupScore score = score_of(problem_, groups);
    if (!team_of_.empty() && !(score < best_.score)) return false;
    team_of_ = std::move(team_of);
    best_ = {std::move(groups), std::move(score)};
    return true;
  }

  const GroupingProblem& problem_;
  std::int64_t& effort_;
  std::vector<PartitionSet> held_;  // [workers]
  Indices team_of_;                 // [workers] Each team's number is below the number of workers.
  Plan best_;
};

Indices one_team_each(const GroupingProblem& problem) {
  Indices team_of(problem.workers.size());
  std::iota(team_of.begin(), team_of.end(), 0U);
  return team_of;
}

Indices random_teams(const GroupingProblem& problem, Rng& rng) {
  Indices team_of = one_team_each(problem);
  std::set<std::pair<std::uint32_t, std::uint32_t>> hosts;  // With their teams.
  for (std::uint32_t worker = 0; worker < team_of.size(); ++worker) {
    const std::uint32_t team = team_of[rng.below(worker + 1)];
    if (hosts.emplace(problem.workers[worker].host, team).second) team_of[worker] = team;
    hosts.emplace(problem.workers[worker].host, team_of[worker]);
  }
  return team_of;
}

// The library deals the workers to the groups in turn. It gets the fastest ones first, so each
// group has a fast worker before any group has two.
Indices teams_by_holdings(const GroupingProblem& problem, const CodeLibrary& codes) {
  Indices order = one_team_each(problem);
  std::ranges::stable_sort(order, {}, [&](std::uint32_t worker) {
    return problem.workers[worker].cost.seconds(problem.sizes.size(), 1);
  });
  std::vector<Indices> holdings;
  Indices hosts;
  std::map<std::uint32_t, std::uint32_t> host_ranks;
  for (const std::uint32_t worker : order) {
    const auto& [held, host, cost] = problem.workers[worker];
    holdings.push_back(held);
    hosts.push_back(host_ranks.try_emplace(host, host_ranks.size()).first->second);
  }
  const std::uint32_t stragglers = host_ranks.size() > 1 ? problem.stragglers : 0;
  Indices team_of = one_team_each(problem);
  for (const Indices& group : codes.place(problem.sizes, holdings, stragglers, std::move(hosts))) {
    for (const std::uint32_t member : group) team_of[order[member]] = order[group.front()];
  }
  return team_of;
}

}  // namespace

double GroupingProblem::seconds(std::uint32_t worker, const Indices& partitions) const {
  std::uint64_t samples = 0;
  for (const std::uint32_t partition : partitions) samples += sizes[partition];
  return workers[worker].cost.seconds(partitions.size(),
                                      static_cast<double>(samples) / samples_in(*this));
}

std::uint32_t GroupingProblem::fastest_in(const PartitionGroup& group) const {
  return std::ranges::min(group.workers, {},
                          [&](std::uint32_t worker) { return seconds(worker, group.partitions); });
}

std::uint32_t GroupingProblem::missing_hosts(const PartitionGroup& group) const {
  std::set<std::uint32_t> hosts;
  for (const std::uint32_t worker : group.workers) hosts.insert(workers[worker].host);
  return stragglers + 1 - std::min(stragglers + 1, static_cast<std::uint32_t>(hosts.size()));
}

GroupScore score_of(const GroupingProblem& problem, const std::vector<PartitionGroup>& groups) {
  GroupScore score{.omitted = problem.sizes.size() + (problem.required ? 1 : 0)};
  std::size_t employed = 0;
  for (const PartitionGroup& group : groups) {
    const std::size_t missing = problem.missing_hosts(group);
    const bool has_required = std::ranges::count(group.workers, problem.required) > 0;
    score.omitted -= group.partitions.size() + (has_required ? 1 : 0);
    score.exposure += group.partitions.size() * missing * missing;
    score.seconds.push_back(problem.seconds(problem.fastest_in(group), group.partitions));
    employed += group.workers.size();
  }
  std::ranges::sort(score.seconds, std::greater{});
  score.wasted_workers =
      problem.stragglers > 0 ? problem.workers.size() - employed : employed - groups.size();
  return score;
}

// If the holdings overlap irregularly, another start often ends better. Tolerance is worth more
// tries than speed.
std::vector<PartitionGroup> plan_groups(const GroupingProblem& problem, const CodeLibrary& codes) {
  constexpr int kMaxRandomStarts = 8;
  if (problem.workers.empty()) return {};
  std::int64_t effort = kSearchEffort;
  Plan best = TeamSearch(problem, effort).from(teams_by_holdings(problem, codes));
  Rng rng(1);
  for (int start = 0; start <= kMaxRandomStarts && effort > 0; ++start) {
    if (start > 1 && best.score.exposure == 0) break;
    Plan plan = TeamSearch(problem, effort)
                    .from(start == 0 ? one_team_each(problem) : random_teams(problem, rng));
    if (plan.score < best.score) best = std::move(plan);
  }
  return best.groups;
}

}  // namespace paceline::parameter_server
