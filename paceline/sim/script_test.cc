#include "tests/sim/parameter_server/script.h"

#include <filesystem>
#include <fstream>
#include <iterator>

#include "paceline/sim/quadratic.h"
#include "paceline/sync/bsp.h"
#include "tests/sim/draw.h"
#include "tests/sim/testing.h"

namespace paceline::sim {
namespace script_test {

using namespace testing;

// Four scripts train two epochs of 25 batches.
TestScenario scripts(const std::string& policy, ScriptOptions script = {}) {
  TestScenario scenario = plain(policy);
  scenario.dataset_size = 25;
  script.epochs = 2;
  run_as_script(scenario, script);
  return scenario;
}

TEST(Script, WaitsForItsLoaderOnlyWhileMoreBatchesMayCome) {
  const TestScenario scenario = scripts("bsp", {.reads_ahead = 2});
  Quadratic source(scenario.parameter_count);
  const Script script(scenario, 0, source);
  EXPECT_FALSE(script.can_begin(4, {.samples = {0, {{4, 2}}}, .more = true}));
  EXPECT_TRUE(script.can_begin(4, {.samples = {0, {{4, 2}, {9, 1}}}, .more = true}));
  EXPECT_TRUE(script.can_begin(4, {.samples = {0, {{4, 2}}}, .more = false}));
  EXPECT_TRUE(script.can_begin(24, {.samples = {0, {{24, 2}}}, .more = true})) << "the epoch ends";
}

TEST(Script, TheRunEndsWithTheScriptsLastStep) {
  for (const char* policy : kPolicies) {
    SCOPED_TRACE(policy);
    const SimResult epochs = run_well(scripts(policy, {.reads_ahead = 3}));
    EXPECT_EQ(epochs.stats.samples.applied, 50U);
    EXPECT_EQ(epochs.why, "the script has ended");
    EXPECT_EQ(run_well(scripts(policy, {.max_steps = 37})).stats.samples.applied, 37U);
  }
}

TEST(Script, TheOthersTrainTheBatchesOfAScriptThatEndsEarly) {
  const SimResult result = run_well(scripts("bsp", {.reads_ahead = 2, .breaks_after = {{}, 3}}));
  EXPECT_EQ(result.stats.samples.applied, 50U);
  EXPECT_LE(steps_of(result, 1), 3U);
}

// The checker compares each update with the script's next batch.
TEST(Script, BspMakesOneUpdateOfEachBatchWhoeverLeavesOrSendsGarbage) {
  TestScenario scenario = scripts("bsp", {.breaks_after = {{}, 1}, .positions = 5});
  scenario.bad_worker = {.worker = {2}, .from = 7, .steps = 1};
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.version, 10U);
  EXPECT_EQ(result.stats.alerts.size(), 1U);
  EXPECT_TRUE(result.stats.pushes.differences.empty());
}

class RenamedBSP final : public sync::SyncPolicy {
 public:
  std::string spec() const override { return "renamed"; }
  sync::Decision step(const sync::Event& event) override { return bsp_.step(event); }
  bool reserves_slots() const override { return true; }
  bool applies_whole_supersteps() const override { return true; }

 private:
  sync::BSP bsp_;
};

TEST(Script, AnyPolicyThatAppliesWholeSuperstepsMakesTheStepsOfOneMachine) {
  const TestScenario scenario = scripts("bsp", {.positions = 5});
  const SimResult own = run(scenario, {.policy = [] { return std::make_unique<RenamedBSP>(); }});
  EXPECT_EQ(own.failure, "");
  EXPECT_EQ(own.parameters, run_well(scenario).parameters);
  EXPECT_TRUE(own.stats.pushes.differences.empty());
}

TEST(Script, AStragglerGetsNoBatchForWhichTheOthersWouldWaitAtTheEnd) {
  TestScenario scenario = scripts("asp");
  scenario.run.workers = 2;
  scenario.speeds = {{.step = std::chrono::milliseconds(100)}, {.step = std::chrono::seconds(2)}};
  EXPECT_EQ(steps_of(run_well(scenario), 1), 2U) << "one in each epoch of 25 batches";
}

// The first seeds of the scenario file. CI runs more of them.
TEST(Script, KeepsEveryInvariantUnderFaults) {
  std::ifstream file(std::filesystem::path(PACELINE_SCENARIOS) / "fast" / "script_gradients.json");
  const std::string text{std::istreambuf_iterator<char>(file), {}};
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    EXPECT_EQ(run(draw_scenario(seed, text).value()).failure, "") << "--seed " << seed;
  }
}

}  // namespace script_test
}  // namespace paceline::sim
