#include "paceline/parameter_server/coordinator/samples/part_count.h"

#include <map>

#include <gtest/gtest.h>

#include "paceline/parameter_server/coordinator/step_costs.h"

namespace paceline::parameter_server::part_count_test {

// Equal workers need a second for a whole batch of 24 samples, and take its parts in turn.
struct Cluster {
  std::uint32_t workers = 2;
  double fixed = 0;     // Share of a whole pass.
  double exchange = 0;  // seconds

  // Returns the number of batches with each number of parts.
  std::map<std::uint64_t, int> train(core::RunStats& stats) const {
    stats.workers.resize(workers);
    StepCosts costs(stats);
    PartCount count;
    std::map<std::uint64_t, int> batches;
    std::uint32_t turn = 0;
    for (int batch = 0; batch < 100; ++batch) {
      std::vector<core::StepCost> known;
      for (const core::WorkerStats& worker : stats.workers) known.push_back(worker.cost);
      const std::uint64_t parts = count.next({.positions = 24}, known);
      ++batches[parts];
      for (std::uint64_t part = 0; part < parts; ++part, ++turn) {
        const PushId push{{turn % workers}, 1, turn / workers};
        const double share = 1 / static_cast<double>(parts);
        // The first pass warms up, and another job slows all machines down for a while.
        const double slowdown = push.step == 0 ? 20 : (batch > 20 && batch < 40 ? 3 : 1);
        const double pass = slowdown * (fixed + (1 - fixed) * share);
        costs.released(push, Time{});
        costs.reported(push, from_seconds(pass), 1);
        costs.pushed(push, share, from_seconds(pass + exchange));
      }
    }
    return batches;
  }
};

TEST(PartCount, EachWorkerGetsAPartOfEachBatchUnlessSmallPartsAreExpensive) {
  const std::pair<Cluster, std::uint64_t> cases[] = {
      {{.workers = 1, .fixed = 0.1}, 1},
      {{.workers = 2, .fixed = 0.1, .exchange = 0.05}, 2},
      {{.workers = 2, .fixed = 0.4}, 1},
      {{.workers = 2, .exchange = 0.5}, 1},
      {{.workers = 4, .exchange = 0.02}, 4},
      {{.workers = 4, .exchange = 0.3}, 3},
      {{.workers = 8, .fixed = 0.9, .exchange = 5}, 7}};
  for (const auto& [cluster, parts] : cases) {
    core::RunStats stats;
    EXPECT_GE(cluster.train(stats)[parts], 85) << cluster.workers << " " << cluster.exchange;
    for (const core::WorkerStats& worker : stats.workers)
      EXPECT_NEAR(worker.cost.exchange, cluster.exchange, 1e-6);
  }
}

// The first worker takes three parts of four.
TEST(PartCount, ALoopThatMayCountItsIterationsNeverGetsAheadOfTheRun) {
  const std::vector<core::StepCost> costs{{.batch = 1, .fixed = 0}, {.batch = 3, .fixed = 0}};
  for (const bool may_count : {false, true}) {
    PartCount count;
    int turn = 0;
    int iterations = 0;
    for (int batch = 1; batch <= 150; ++batch) {
      for (auto left = count.next({.positions = 24, .may_count = may_count}, costs); left > 0;
           --left) {
        const bool is_first = ++turn % 4 > 0;
        count.leased({is_first ? 0U : 1U});
        iterations += is_first ? 1 : 0;
      }
      EXPECT_TRUE(!may_count || iterations <= batch) << batch;
    }
    EXPECT_GT(iterations, may_count ? 145 : 220) << "the other batches are halves";
  }
}

TEST(StepCosts, TheTimeOfAWholeBatchCountsTheFixedCostOnce) {
  core::RunStats stats;
  Cluster{.workers = 4, .fixed = 0.4}.train(stats);
  for (const core::WorkerStats& worker : stats.workers) {
    EXPECT_NEAR(worker.cost.fixed.value_or(0), 0.4, 1e-6);
    EXPECT_NEAR(worker.cost.batch, 1, 1e-6);
  }
}

}  // namespace paceline::parameter_server::part_count_test
