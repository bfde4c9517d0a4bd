#include "paceline/coding/registry.h"
#include "tests/sim/testing.h"

// Policies and codes that do not wait for everybody, in simulated runs in which the checkers hold
// all invariants.
namespace paceline::sim {
namespace coded_test {

using namespace testing;
using ::testing::HasSubstr;
using Kind = Fault::Kind;

TestScenario coded(const std::string& code, std::uint32_t workers) {
  TestScenario scenario = plain("bsp");
  scenario.run.code = code;
  scenario.run.workers = workers;
  scenario.run.samples = 40 * 6 * 4;  // 40 supersteps of six batches
  scenario.speeds = {{.step = milliseconds(60)}};
  return scenario;
}

// A worker after the other is stopped; the one before has a superstep to be back.
void stop_in_turns(TestScenario& scenario, Duration each) {
  for (std::uint32_t turn = 0; turn < 6; ++turn) {
    scenario.faults.push_back({.kind = Kind::Pause,
                               .node = worker_node({turn % scenario.run.workers}),
                               .at = milliseconds(500) + turn * each,
                               .length = each - milliseconds(200)});
  }
}

TEST(Coded, ASuperstepNeverWaitsForTheOneThatIsStopped) {
  TestScenario scenario = coded("frc:s=1", 6);
  const SimResult undisturbed = run_well(scenario);
  stop_in_turns(scenario, milliseconds(700));
  const SimResult disturbed = run_well(scenario);
  EXPECT_GE(disturbed.stats.pushes.cancelled, 6U);
  EXPECT_LE(disturbed.ended, undisturbed.ended + milliseconds(120)) << "a superstep";

  scenario.run.code = "uncoded";
  scenario.run.samples /= 2;
  EXPECT_GT(run_well(scenario).ended, seconds(2)) << "what a stop costs without redundancy";
}

TEST(Coded, TheWorkersShareTheCreditForTheSamples) {
  const SimResult result = run_well(coded("uncoded", 6));
  for (const auto& worker : result.stats.workers) EXPECT_EQ(worker.applied.samples, 40U * 4);
}

// Three workers that compute two partitions each make the same sums as six that share them.
TEST(Coded, StragglersDoNotChangeABit) {
  const SimResult plain_run = run_well(coded("uncoded:d=2", 3));
  TestScenario scenario = coded("frc:s=1", 6);
  stop_in_turns(scenario, milliseconds(700));
  const SimResult coded_run = run_well(scenario);
  EXPECT_EQ(coded_run.stats.model.sha256, plain_run.stats.model.sha256);
  EXPECT_EQ(coded_run.stats.version, 40U);
}

// The oracle clips the whole mean, and compares the parameters after each update.
TEST(Coded, TheServersClipTheDecodedGradient) {
  for (const char* code : {"", "frc:s=1", "ye_abbe:s=1,d=3", "lowrank", "lowrank(frc:s=1)"}) {
    SCOPED_TRACE(code);
    TestScenario scenario = coded(code, 4);
    scenario.run.samples = 160;
    scenario.tensors = {{12, 10}, {10, 8}};
    scenario.parameter_count = 200;
    const SimResult unclipped = run_well(scenario);
    scenario.max_norm = 0.1F;
    EXPECT_NE(run_well(scenario).parameters, unclipped.parameters);
  }
}

TEST(Coded, WhoeverDiesIsNotMissed) {
  TestScenario scenario = coded("frc:s=1", 6);
  scenario.faults = {{.kind = Kind::Kill, .node = worker_node({0}), .step = 3},
                     {.kind = Kind::Kill, .node = worker_node({3}), .step = 7}};
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.failures.size(), 2U);
  EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
  EXPECT_LT(result.ended, seconds(8));
}

TEST(Coded, TheOthersGetANewCodeWhenAGroupIsLost) {
  TestScenario scenario = coded("frc:s=1", 6);
  scenario.faults = {{.kind = Kind::Kill, .node = worker_node({2}), .step = 3},
                     {.kind = Kind::Kill, .node = worker_node({3}), .step = 3}};
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
  EXPECT_LT(result.ended, seconds(30));
}

TEST(Coded, AGroupThatComesBackInTimeGoesOn) {
  TestScenario scenario = coded("frc:s=1", 6);
  for (const std::uint32_t worker : {2U, 3U}) {
    scenario.faults.push_back({.kind = Kind::Kill,
                               .node = worker_node({worker}),
                               .step = 3,
                               .restart_after = seconds(2)});
  }
  EXPECT_EQ(run_well(scenario).stats.samples.applied, scenario.run.samples);
}

TEST(Coded, TheBudgetMayEndWithinASuperstep) {
  for (const std::uint64_t samples : {1U, 3U, 4U, 5U, 23U, 25U, 47U}) {
    TestScenario scenario = coded("frc:s=1", 6);
    scenario.run.samples = samples;
    EXPECT_EQ(run_well(scenario).stats.samples.applied, samples);
  }
}

// A cancelled worker stops after the partition that it is at, and is in time for the next.
TEST(Coded, TheLateStopBetweenPartitions) {
  TestScenario scenario = coded("frc:s=2", 3);
  scenario.speeds = {{.step = milliseconds(20)}, {.step = milliseconds(60)}};
  scenario.run.samples = 4 * 3 * 10;
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.pushes.cancelled, 2 * 10U);
  EXPECT_LT(result.ended, seconds(2));
}

// Its samples go to another; nobody waits for it.
TEST(KSync, CancelsTheLateAndLosesNoSample) {
  TestScenario scenario = plain("k_sync:3");
  const SimResult result = run_well(scenario);
  EXPECT_GT(result.stats.pushes.cancelled, 10U);
  EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
  EXPECT_LT(result.stats.last_applied - result.stats.started, 20 * milliseconds(75));

  scenario.faults = {{.kind = Kind::Pause,
                      .node = worker_node({1}),
                      .at = milliseconds(200),
                      .length = seconds(9)}};
  const SimResult disturbed = run_well(scenario);
  EXPECT_EQ(disturbed.stats.samples.applied, scenario.run.samples);
  EXPECT_TRUE(disturbed.stats.failures.empty());
}

TEST(Backup, DropsTheLateAndLosesNoSample) {
  const TestScenario scenario = plain("backup:1");
  const SimResult result = run_well(scenario);
  EXPECT_GT(result.stats.pushes.dropped, 4U);
  EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
  EXPECT_LT(result.stats.last_applied - result.stats.started, 20 * milliseconds(75));
}

// 60 of 64, and 27 of them have no more data.
TEST(KSync, FollowsTheLiveCount) {
  TestScenario scenario = plain("k_sync:60");
  scenario.run.workers = 64;
  scenario.run.samples = 64 * 4 * 20;
  scenario.speeds = {{.step = milliseconds(60), .jitter = 0.1}};
  scenario.reports_deaths = false;
  for (std::uint32_t w = 0; w < 27; ++w) {
    scenario.faults.push_back({.kind = Kind::Stop, .node = worker_node({w}), .step = 5});
  }
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
  EXPECT_TRUE(result.stats.failures.empty());
  EXPECT_LT(result.stats.last_applied - result.stats.started, seconds(5));
}

}  // namespace coded_test
}  // namespace paceline::sim
