#include "paceline/base/text.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/testing.h"

// Each run checks invariant 22 (tests/sim/parameter_server/main_loop_checker.h).
namespace paceline::sim::main_loop_test {

using namespace testing;

constexpr std::uint64_t kPositions = 24;
constexpr std::uint64_t kBatches = 120;
constexpr double kBatchSeconds = 0.3;

// The workers are that many times slower than a machine that needs 300 ms for a batch.
TestScenario counting(const std::string& policy, const std::vector<double>& slowdowns,
                      ScriptOptions script = {}) {
  TestScenario scenario = plain(policy);
  scenario.run.workers = static_cast<std::uint32_t>(slowdowns.size());
  scenario.run.servers = 1;
  scenario.speeds.clear();
  for (const double slowdown : slowdowns)
    scenario.speeds.push_back({.step = from_seconds(kBatchSeconds * slowdown), .jitter = 0.05});
  scenario.dataset_size = kBatches * kPositions / script.epochs;
  script.positions = kPositions;
  script.may_count = true;
  script.fixed_share = 0;
  run_as_script(scenario, script);
  return scenario;
}

// Returns the run's speed over the sum of its workers' speeds.
double efficiency(const SimResult& result, const std::vector<double>& slowdowns) {
  double speed = 0;
  for (const double slowdown : slowdowns) speed += 1 / (kBatchSeconds * slowdown);
  return kBatches / to_seconds(result.stats.last_applied - result.stats.started) / speed;
}

TEST(MainLoop, HasOnePartOfEachBatchAndKeepsAllWorkersBusy) {
  const std::vector<std::vector<double>> fleets = {
      {1, 1}, {1, 3}, {3, 1}, {1, 1.5, 1.5, 3}, {3, 1, 1, 1}};
  for (const char* policy : {"dssp", "elastic_bsp"}) {
    for (const std::vector<double>& slowdowns : fleets) {
      for (const std::uint64_t reads_ahead : {0U, 4U}) {
        SCOPED_TRACE(cat(policy, ::testing::PrintToString(slowdowns), reads_ahead));
        const SimResult result =
            run_well(counting(policy, slowdowns, {.reads_ahead = reads_ahead}));
        EXPECT_EQ(result.stats.samples.applied, kBatches);
        EXPECT_EQ(steps_of(result, 0), kBatches);
        for (const core::WorkerStats& worker : result.stats.workers)
          EXPECT_LE(worker.steps, kBatches);
        EXPECT_GT(efficiency(result, slowdowns), 0.8);
      }
    }
  }
}

TEST(MainLoop, AScriptWithAPositionGetsNoPartOfALaterBatch) {
  for (const std::vector<double>& slowdowns :
       {std::vector<double>{1, 1}, {3, 1}, {1, 1.5, 1.5, 3}}) {
    for (const std::uint64_t reads_ahead : {0U, 4U}) {
      SCOPED_TRACE(cat(::testing::PrintToString(slowdowns), reads_ahead));
      const SimResult result = run_well(counting(
          "dssp", slowdowns, {.reads_ahead = reads_ahead, .epochs = 2, .has_position = true}));
      EXPECT_EQ(result.stats.samples.applied, kBatches);
      EXPECT_EQ(steps_of(result, 0), kBatches);
      EXPECT_GT(efficiency(result, slowdowns), 0.8);
    }
  }
}

TEST(MainLoop, TheHelpersUseUpTheirLeadAtTheEndOfAnEpoch) {
  const std::vector<double> slowdowns(4, 1);
  EXPECT_GT(efficiency(run_well(counting("dssp", slowdowns, {.epochs = 6})), slowdowns), 0.93);
}

// Its first part of an epoch does not wait for the helpers.
TEST(MainLoop, ASlowMainWorkerDoesNotOutrunItsHelpersInALaterEpoch) {
  for (const double slowdown : {3, 10, 30}) {
    for (const std::uint64_t reads_ahead : {0U, 4U})
      run_well(counting("dssp", {slowdown, 1}, {.reads_ahead = reads_ahead, .epochs = 2}));
  }
}

TEST(MainLoop, AScriptThatTunesItsKernelsGetsFewSizes) {
  for (const std::vector<double>& slowdowns : {std::vector<double>{1, 1}, {1, 2}, {3, 1}}) {
    for (const std::uint64_t reads_ahead : {0U, 4U}) {
      SCOPED_TRACE(cat(::testing::PrintToString(slowdowns), reads_ahead));
      const SimResult result =
          run_well(counting("dssp", slowdowns, {.reads_ahead = reads_ahead, .resize = seconds(5)}));
      for (const auto& [worker, sizes] : result.part_sizes) EXPECT_LE(sizes.size(), 4U);
    }
  }
}

TEST(MainLoop, TrainsThePartsOfItsOnlyHelperWithoutAnotherStep) {
  for (const std::uint64_t reads_ahead : {0U, 4U}) {
    const TestScenario ended =
        counting("asp", {1, 1}, {.reads_ahead = reads_ahead, .breaks_after = {{}, 40}});
    TestScenario frozen = counting("asp", {1, 1}, {.reads_ahead = reads_ahead});
    frozen.faults = {
        {.kind = Fault::Kind::Pause, .node = worker_node({1}), .step = 40, .length = seconds(60)}};
    for (const TestScenario& scenario : {ended, frozen}) {
      const SimResult result = run_well(scenario);
      EXPECT_EQ(result.stats.samples.applied, kBatches) << reads_ahead;
      EXPECT_EQ(steps_of(result, 0), kBatches);
    }
  }
}

TEST(MainLoop, TheOthersWaitForAStalledMainWorker) {
  TestScenario scenario = counting("dssp", {1, 1, 1});
  scenario.faults = {
      {.kind = Fault::Kind::Pause, .node = worker_node({0}), .step = 40, .length = seconds(4)}};
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.samples.applied, kBatches);
  EXPECT_EQ(result.stats.workers[0].late.stalls, 0U);
}

TEST(MainLoop, UnderBspAStepCountsWithoutTheOnlyOtherWorker) {
  TestScenario scenario = counting("bsp", {1, 1}, {.breaks_after = {{}, 40}});
  const SimResult result = run_well(scenario);
  EXPECT_EQ(steps_of(result, 0), kBatches);
  EXPECT_EQ(result.stats.version, kBatches);
  ASSERT_EQ(result.stats.skipped.size(), 1U);
  EXPECT_EQ(result.stats.skipped[0].count, kPositions / 2);
}

TEST(MainLoop, RecommendsWholeBatchesOnceIfSmallPartsAreExpensive) {
  for (const auto& [fixed_share, count] : {std::pair{0.05, 0U}, {0.4, 1U}}) {
    TestScenario scenario = counting("dssp", {1, 1});
    scenario.script->fixed_share = fixed_share;
    const SimResult result = run(scenario, {.keep_log = true});
    const auto advice = ::testing::HasSubstr("--split-batches off would be about 1.");
    EXPECT_THAT(result.log, ::testing::Contains(advice).Times(count));
    EXPECT_NEAR(result.stats.workers[0].cost.batch, kBatchSeconds, 0.05);
  }
}

}  // namespace paceline::sim::main_loop_test
