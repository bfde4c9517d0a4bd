#include <cstdint>
#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/sim/quadratic.h"
#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/testing.h"

// Pushes that wait for busy servers become one update.
namespace paceline::sim::merge_test {

using namespace testing;

constexpr std::uint64_t kBatches = 200;
constexpr Duration kUpdate = milliseconds(150);

// Equal workers share the servers' host, and a large model.
TestScenario busy(const std::string& policy, std::uint32_t workers, Duration batch) {
  TestScenario scenario = plain(policy);
  scenario.run.workers = workers;
  scenario.run.samples = kBatches * scenario.run.batch_size;
  scenario.run.momentum_scale = optim::MomentumScale::Backdated;
  scenario.update_time = kUpdate;
  scenario.service_time = milliseconds(25);
  scenario.speeds = {{.step = batch, .jitter = 0.05}};
  return scenario;
}

TestScenario as_script(TestScenario scenario) {
  constexpr std::uint64_t kPositions = 32;
  scenario.dataset_size = kBatches * kPositions;
  run_as_script(scenario, {.positions = kPositions, .may_count = true, .fixed_share = 0});
  return scenario;
}

// With a whole learning rate for each update, the run neither merges nor computes ahead.
TestScenario unmerged(TestScenario scenario) {
  scenario.run.lr_scale = optim::LrScale::PerUpdate;
  scenario.run.lr /= scenario.run.workers;
  return scenario;
}

double seconds_of(const SimResult& result) {
  return to_seconds(result.stats.last_applied - result.stats.started);
}

TEST(Merge, FourWorkersOfAScriptNoLongerCostFourUpdatesForEachBatch) {
  const double one_machine = kBatches * to_seconds(milliseconds(400) + kUpdate);
  for (const char* const policy : {"asp", "ssp:3", "dssp:3-15", "elastic_bsp:15"}) {
    SCOPED_TRACE(policy);
    const TestScenario scenario = busy(policy, 4, milliseconds(400));
    const SimResult merged = run_well(as_script(scenario));
    EXPECT_LT(merged.stats.version, 2 * kBatches);
    EXPECT_GT(one_machine / seconds_of(merged), 1.5);
    const SimResult single = run_well(as_script(unmerged(scenario)));
    EXPECT_EQ(single.merged_updates, 0U);
    EXPECT_LT(one_machine / seconds_of(single), 0.85);
  }
}

TEST(Merge, EightWorkersOfACppModelAreNotLimitedByOneUpdateForEachBatch) {
  const SimResult result = run_well(busy("dssp:3-15", 8, milliseconds(200)));
  EXPECT_LT(seconds_of(result), 0.4 * kBatches * to_seconds(kUpdate));
  EXPECT_EQ(result.stats.pushes.barriers, 0U);
}

// The rates are so low that the model ends halfway to the optimum. So a lost movement would show.
TEST(Merge, AScriptLearnsAsMuchFromItsBatchesAsOnOneMachine) {
  for (const bool is_sgd : {true, false}) {
    const std::string name = is_sgd ? "sgd" : "adamw";
    for (const float max_norm : {0.0F, 8.0F}) {
      SCOPED_TRACE(cat(name, ", clipped to ", max_norm));
      const auto accuracy = [&](const std::string& policy, std::uint32_t workers) {
        TestScenario scenario = busy(policy, workers, milliseconds(400));
        scenario.run.optimizer = {.name = name, .momentum = is_sgd ? 0.9 : 0};
        scenario.run.lr = is_sgd ? 0.001 : 0.02;
        scenario.max_norm = max_norm;
        return Quadratic::accuracy(run_well(as_script(scenario)).parameters);
      };
      const double alone = accuracy("bsp", 1);
      EXPECT_LT(alone, 0.9);
      EXPECT_GT(accuracy("dssp:3-15", 4), 0.95 * alone);
    }
  }
}

TEST(Merge, ClippingAMergedUpdateNeedsNoAnswerOfTheServers) {
  TestScenario scenario = busy("dssp:3-15", 4, milliseconds(400));
  scenario.max_norm = 1;
  std::uint64_t answers = 0;
  SimOptions options;
  options.tap = [&](Time, const core::Input& input, const core::Outputs&, const auto&) {
    const auto* received = std::get_if<core::Received>(&input);
    if (received != nullptr && std::holds_alternative<protocol::ShardNorms>(received->message))
      ++answers;
  };
  const SimResult result = run(as_script(scenario), options);
  EXPECT_EQ(result.failure, "");
  EXPECT_GT(result.merged_updates, kBatches / 2);
  EXPECT_EQ(answers, 0U);
}

TEST(Merge, NothingIsMergedIfUpdatesAreShortOrThePolicyCountsThem) {
  TestScenario tiny = busy("asp", 4, milliseconds(2));
  tiny.update_time = milliseconds(4);
  tiny.service_time = {};
  const SimResult result = run_well(tiny);
  EXPECT_EQ(result.stats.version, kBatches);
  EXPECT_EQ(result.passes_ahead, 0U);
  const SimResult ringmaster = run_well(busy("ringmaster", 4, milliseconds(200)));
  EXPECT_EQ(ringmaster.stats.version, ringmaster.stats.pushes.applied);
}

TEST(Merge, BspGivesTheSameBitsWithSlowUpdates) {
  TestScenario scenario = busy("bsp", 4, milliseconds(100));
  const std::vector<float> slow = run_well(scenario).parameters;
  scenario.update_time = {};
  EXPECT_EQ(run_well(scenario).parameters, slow);
}

TEST(Merge, WorkersBesideTheServersComputeAheadOnlyIfTheServersAreOverloaded) {
  EXPECT_GT(run_well(busy("dssp:3-15", 4, milliseconds(200))).passes_ahead, kBatches / 2);
  EXPECT_EQ(run_well(busy("dssp:3-15", 2, milliseconds(300))).passes_ahead, 0U);
  EXPECT_EQ(run_well(busy("dssp:3-15", 1, milliseconds(10))).passes_ahead, 0U);
}

TEST(Merge, KeepsEveryInvariantUnderFaults) {
  std::uint64_t merged = 0;
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    const SimResult result = run(draw_busy(seed));
    EXPECT_EQ(result.failure, "") << "again: paceline-swarm --busy --verbose --seed " << seed;
    merged += result.merged_updates;
  }
  EXPECT_GT(merged, 100U);
}

}  // namespace paceline::sim::merge_test
