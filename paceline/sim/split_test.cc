#include "paceline/sim/testing.h"

namespace paceline::sim {
namespace split_test {

using namespace testing;
using ::testing::FloatNear;
using ::testing::Pointwise;

// The run has 300 steps and a short one. A whole batch takes 160 ms at speed 1.
Scenario split(const std::vector<double>& slowdowns) {
  Scenario scenario = plain("bsp");
  scenario.run.workers = static_cast<std::uint32_t>(slowdowns.size());
  scenario.run.servers = 1;
  scenario.run.batch_size = 32;
  scenario.run.samples = 300 * 32 + 5;
  scenario.run.lr = 0.01;
  scenario.run.optimizer.momentum = 0.9;
  scenario.run.schedule.name = optim::ScheduleName::Cosine;
  scenario.run.use_split_batches();
  scenario.speeds.clear();
  for (const double each : slowdowns)
    scenario.speeds.push_back({.step = from_seconds(0.16 * each)});
  return scenario;
}

double speedup_of(const SimResult& result) {
  return 300 * 0.16 / to_seconds(result.stats.last_applied - result.stats.started);
}

TEST(SplitBatches, MakeTheStepsOfOneWorkerSoonerAlsoIfTheCoordinatorDies) {
  Scenario one = split({1});
  one.run.split_batches = false;
  const SimResult alone = run_well(one);
  Scenario scenario = split({1, 1, 1, 3});
  const SimResult calm = run_well(scenario);
  EXPECT_GT(speedup_of(calm), 0.9 * 10 / 3);
  EXPECT_NEAR(calm.stats.split->speedup.value(), speedup_of(calm), 0.05);

  scenario.faults = {{.node = kCoordinator, .at = seconds(5), .restart_after = seconds(1)}};
  for (const SimResult& result : {calm, run_well(scenario)}) {
    EXPECT_TRUE(result.stats.split->is_exact);
    EXPECT_EQ(result.stats.version, alone.stats.version);
    EXPECT_THAT(result.parameters, Pointwise(FloatNear(1e-5F), alone.parameters));
  }

  scenario.faults = {{.node = worker_node({1}), .step = 20}};
  EXPECT_FALSE(run_well(scenario).stats.split->is_exact);
}

TEST(SplitBatches, LetASlowWorkerSitOutUntilItRecovers) {
  Scenario scenario = split({1, 1});
  scenario.speeds[1].slow = {{.factor = 50, .until = seconds(3000)}};
  const SimResult slow = run_well(scenario);
  EXPECT_EQ(slow.stats.workers[1].state, core::WorkerStats::State::SitsOut);
  EXPECT_GT(speedup_of(slow), 0.93);

  scenario.run.batch_size = 8;
  scenario.run.samples = 8 * 1200;
  scenario.speeds[1].slow[0].until = seconds(20);
  EXPECT_EQ(run_well(scenario).stats.workers[1].share, 4U);
}

TEST(SplitBatches, GiveEveryWorkerEveryLocalStep) {
  Scenario scenario = split({1, 3});
  scenario.step_floor = milliseconds(160);  // It shrinks with the part.
  scenario.run.local_steps = 8;
  const SimResult result = run_well(scenario);
  EXPECT_EQ(steps_of(result, 0), 301U);
  EXPECT_EQ(steps_of(result, 1), 301U);
  EXPECT_EQ(result.stats.workers[1].share, 8U);
  EXPECT_GT(speedup_of(result), 1.3);
}

}  // namespace split_test
}  // namespace paceline::sim
