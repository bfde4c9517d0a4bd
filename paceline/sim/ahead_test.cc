#include <string>

#include "paceline/sim/quadratic.h"
#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/lookahead_checker.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/testing.h"

// Workers that compute ahead while their push is in flight.
namespace paceline::sim {
namespace ahead_test {

using namespace testing;
using ::testing::HasSubstr;

// Four equal hosts. A pass takes 100 ms, so one machine needs 80 s for the 800 batches.
TestScenario sites(const std::string& policy, Duration latency = milliseconds(30)) {
  TestScenario scenario = plain(policy);
  scenario.run.servers = 1;
  scenario.run.samples = 3200;
  scenario.run.momentum_scale = optim::MomentumScale::Backdated;
  scenario.run.quorum.machines = scenario.agent.min_machines = 4;
  scenario.speeds = {{.step = milliseconds(100), .jitter = 0.05}};
  scenario.hosts.assign(4, {.link = LinkOptions{.latency = latency}});
  return scenario;
}

double speedup(const SimResult& result) {
  return 80 / to_seconds(result.stats.last_applied - result.stats.started);
}

TEST(Ahead, DistantWorkersAreAlmostAsFastAsNearOnes) {
  for (const char* const policy : {"asp", "dssp:3-15", "elastic_bsp:15"}) {
    SCOPED_TRACE(policy);
    const SimResult result = run_well(sites(policy));
    EXPECT_GT(speedup(result), 3.4);
    EXPECT_GT(Quadratic::accuracy(result.parameters), 0.3);
  }
  EXPECT_LT(speedup(run_well(sites("ringmaster"))), 2.9) << "its workers wait for each answer";
}

TEST(Ahead, AScriptsHelpersComputeAhead) {
  TestScenario scenario = sites("dssp:3-15");
  scenario.speeds = {{.step = milliseconds(400)}};
  scenario.dataset_size = 4800;  // 200 batches.
  run_as_script(scenario, {.positions = 24, .may_count = true, .fixed_share = 0});
  EXPECT_GT(speedup(run_well(scenario)), 3.7);
}

TEST(Ahead, OnlyAdamIsDampedAndOnlyIfItsGradientsAreVeryStale) {
  const auto damping = [](const std::string& optimizer, Duration latency) {
    TestScenario scenario = sites("asp", latency);
    scenario.run.optimizer.name = optimizer;
    scenario.run.workers = scenario.run.quorum.machines = scenario.agent.min_machines = 12;
    scenario.hosts.resize(12, scenario.hosts.back());
    std::vector<double> factors;
    SimOptions options;
    options.tap = [&](Time, const core::Input&, const core::Outputs& outputs, const auto& stats) {
      for (const core::Output& output : outputs) {
        const auto* send = std::get_if<core::Send>(&output);
        const auto* lease =
            send != nullptr ? std::get_if<protocol::Lease>(&send->message) : nullptr;
        if (lease != nullptr && lease->lookahead)
          factors.push_back(lease->lookahead->lr / stats.lr);
      }
    };
    EXPECT_EQ(run(scenario, options).failure, "");
    return factors.at(factors.size() / 2);
  };
  EXPECT_LT(damping("adamw", milliseconds(140)), 0.8);
  EXPECT_EQ(damping("adamw", milliseconds(25)), 1);
  EXPECT_EQ(damping("sgd", milliseconds(140)), 1);
}

TEST(Ahead, NobodyComputesAheadWithoutAGainOrAPrediction) {
  EXPECT_EQ(run_well(sites("asp", milliseconds(3))).passes_ahead, 0U);
  TestScenario adagrad = sites("asp");
  adagrad.run.optimizer.name = "adagrad";
  EXPECT_EQ(run_well(adagrad).passes_ahead, 0U);
}

TEST(Ahead, AWorkerWaitsIfItsPredictionWouldCostAsMuchAsTheExchange) {
  TestScenario scenario = sites("asp", milliseconds(3));
  scenario.run.workers = scenario.run.quorum.machines = scenario.agent.min_machines = 2;
  scenario.hosts.resize(2);
  scenario.update_time = milliseconds(40);
  EXPECT_LT(run_well(scenario).passes_ahead, 10U) << "the run first measures an update";
}

TEST(Ahead, TheCheckerFailsIfAWorkerComputesFurtherThanItsBound) {
  const auto pass = [](Step step, Step weights) {
    return core::Compute{.step = step, .count = 8, .heads = {{.step = weights}}};
  };
  LookaheadChecker checker(sites("asp"));
  EXPECT_EQ(checker.see_pass({1}, false, pass(0, 0)), "");
  EXPECT_EQ(checker.see_pass({1}, false, pass(1, 0)), "");
  EXPECT_EQ(checker.see_pass({1}, false, pass(1, 0)), "");
  EXPECT_THAT(checker.see_pass({1}, false, pass(1, 0)), HasSubstr("lack 24 of its samples"));
  EXPECT_THAT(checker.see_pass({1}, false, pass(2, 0)), HasSubstr("more than one step"));
  EXPECT_THAT(checker.see_pass({0}, true, pass(1, 0)), HasSubstr("must wait"));
  EXPECT_THAT(checker.see_push({.push = {{1}, 0, 0}, .samples = 8}), HasSubstr("hides"));
}

TEST(Ahead, KeepsEveryInvariantUnderFaults) {
  std::uint64_t passes = 0;
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    const SimResult result = run(draw_ahead(seed));
    EXPECT_EQ(result.failure, "") << "again: paceline-swarm --ahead --verbose --seed " << seed;
    passes += result.passes_ahead;
  }
  EXPECT_GT(passes, 500U);
}

}  // namespace ahead_test
}  // namespace paceline::sim
