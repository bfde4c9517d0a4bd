#include "paceline/parameter_server/coordinator/groups/group_planner.h"

#include <algorithm>
#include <cmath>
#include <set>

#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/parameter_server/push/coded/library.h"

namespace paceline::parameter_server::group_planner_test {

using Groups = std::vector<PartitionGroup>;

struct Quality {
  std::size_t exposure = 0;
  double pace = 0;
  auto operator<=>(const Quality&) const = default;
};

// Returns null unless the groups are valid. It shares no code with the planner.
std::optional<Quality> quality_of(const GroupingProblem& problem, const Groups& groups) {
  Quality quality;
  double all_samples = 0;
  for (const std::uint64_t size : problem.sizes) all_samples += static_cast<double>(size);
  std::multiset<std::uint32_t> partitions;
  std::set<std::uint32_t> members;
  for (const PartitionGroup& group : groups) {
    if (group.partitions.empty()) continue;
    double samples = 0;
    for (const std::uint32_t p : group.partitions) samples += static_cast<double>(problem.sizes[p]);
    const auto count = static_cast<double>(group.partitions.size());
    std::set<std::uint32_t> hosts;
    double fastest = HUGE_VAL;
    for (const std::uint32_t w : group.workers) {
      const auto& [held, host, cost] = problem.workers[w];
      if (!std::ranges::includes(held, group.partitions)) return std::nullopt;
      if (!hosts.insert(host).second || !members.insert(w).second) return std::nullopt;
      fastest = std::min(fastest, cost.fixed + cost.per_partition * count +
                                      cost.all_samples * samples / all_samples);
    }
    if (hosts.empty()) return std::nullopt;
    const std::size_t missing =
        std::max<std::size_t>(problem.stragglers + 1, hosts.size()) - hosts.size();
    quality.exposure += missing * missing * group.partitions.size();
    quality.pace = std::max(quality.pace, fastest);
    partitions.insert(group.partitions.begin(), group.partitions.end());
  }
  for (std::uint32_t p = 0; p < problem.sizes.size(); ++p) {
    if (partitions.count(p) != 1) return std::nullopt;
  }
  if (problem.required && !members.contains(*problem.required)) return std::nullopt;
  return quality;
}

// Tries each division of the workers into groups, and each group for each partition.
void brute_force(const GroupingProblem& problem, Groups& groups, std::uint32_t worker,
                 std::uint32_t partition, std::optional<Quality>& best) {
  if (worker < problem.workers.size()) {
    groups.emplace_back();
    for (std::size_t g = 0; g < groups.size() && (g == 0 || !groups[g - 1].workers.empty()); ++g) {
      groups[g].workers.push_back(worker);
      brute_force(problem, groups, worker + 1, 0, best);
      groups[g].workers.pop_back();
    }
    groups.pop_back();
  } else if (partition < problem.sizes.size()) {
    for (PartitionGroup& group : groups) {
      const auto holds = [&](std::uint32_t w) {
        return std::ranges::binary_search(problem.workers[w].held, partition);
      };
      if (group.workers.empty() || !std::ranges::all_of(group.workers, holds)) continue;
      group.partitions.push_back(partition);
      brute_force(problem, groups, worker, partition + 1, best);
      group.partitions.pop_back();
    }
  } else if (const auto quality = quality_of(problem, groups);
             quality && (!best || quality < best)) {
    best = quality;
  }
}

// An irregular problem has random holdings, sizes and fixed costs, and hosts with two workers.
GroupingProblem draw_problem(Rng& rng, bool is_regular) {
  GroupingProblem problem{.stragglers = static_cast<std::uint32_t>(rng.below(3))};
  problem.workers.resize(2 + rng.below(4));
  for (std::uint32_t w = 0; w < problem.workers.size(); ++w) {
    GroupingProblem::Worker& worker = problem.workers[w];
    worker.host = !is_regular && w > 1 && rng.chance(1, 4) ? w - 1 : w;
    worker.cost.all_samples = 1 + 4 * rng.unit();
    if (!is_regular && rng.chance(1, 2)) worker.cost.fixed = rng.unit();
    if (!is_regular && rng.chance(1, 2)) worker.cost.per_partition = rng.unit() / 4;
  }
  for (std::uint32_t p = 0, count = 2 + static_cast<std::uint32_t>(rng.below(4)); p < count; ++p) {
    problem.sizes.push_back(is_regular ? 10 : 1 + rng.below(20));
    const std::uint64_t keeper = p == 0 ? 0 : rng.below(problem.workers.size());
    for (std::uint32_t w = 0; w < problem.workers.size(); ++w) {
      if (is_regular || w == keeper || rng.chance(2, 3)) problem.workers[w].held.push_back(p);
    }
  }
  if (!is_regular && rng.chance(1, 4)) problem.required = 0;
  return problem;
}

// The search is a heuristic, so it may miss the best groups of an irregular problem.
TEST(GroupPlanner, AgreesWithBruteForce) {
  constexpr int kProblems = 300;
  int less_tolerant = 0;
  int slower = 0;
  for (int seed = 0; seed < 2 * kProblems; ++seed) {
    Rng rng(static_cast<std::uint64_t>(seed));
    const bool is_regular = seed < kProblems;
    const GroupingProblem problem = draw_problem(rng, is_regular);
    std::optional<Quality> best;
    Groups scratch;
    brute_force(problem, scratch, 0, 0, best);
    const auto planned = quality_of(problem, plan_groups(problem, coded::library()));
    ASSERT_TRUE(planned && best) << seed;
    const bool is_slower = planned->pace > best->pace * (1 + 1e-9);
    ASSERT_FALSE(is_regular && (is_slower || planned->exposure != best->exposure)) << seed;
    less_tolerant += planned->exposure > best->exposure;
    slower += planned->exposure == best->exposure && is_slower;
  }
  RecordProperty("less_tolerant", less_tolerant);
  RecordProperty("slower", slower);
  EXPECT_LE(less_tolerant, kProblems / 100);
  EXPECT_LE(slower, kProblems / 25);
}

// The search cannot finish here, so its start must be good.
TEST(GroupPlanner, PairsFastAndSlowHostsOfALargeCluster) {
  GroupingProblem problem{.sizes = std::vector<std::uint64_t>(1000, 7), .stragglers = 1};
  std::vector<std::uint32_t> all(1000);
  for (std::uint32_t p = 0; p < all.size(); ++p) all[p] = p;
  for (std::uint32_t w = 0; w < 200; ++w)
    problem.workers.push_back({all, w, {.all_samples = w % 4 < 2 ? 1.0 : 4.0}});
  const auto quality = quality_of(problem, plan_groups(problem, coded::library()));
  ASSERT_TRUE(quality);
  EXPECT_EQ(quality->exposure, 0U);
  EXPECT_DOUBLE_EQ(quality->pace, 0.01);
}

}  // namespace paceline::parameter_server::group_planner_test
