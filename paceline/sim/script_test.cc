#include "paceline/sim/script.h"

#include <filesystem>
#include <fstream>
#include <iterator>

#include "paceline/sim/quadratic.h"
#include "paceline/sim/testing.h"

namespace paceline::sim {
namespace script_test {

using namespace testing;

// Four scripts train two epochs of 25 batches.
Scenario scripts(const std::string& policy, std::uint64_t local_steps, ScriptOptions script = {}) {
  Scenario scenario = plain(policy);
  scenario.dataset_size = 25;
  scenario.run.local_steps = local_steps;
  scenario.run.background = true;
  script.epochs = 2;
  run_as_script(scenario, script);
  return scenario;
}

class CountingSource final : public core::GradientSource {
 public:
  std::uint64_t parameter_count() const override { return source_.parameter_count(); }
  void initial_parameters(std::span<float> into) override { source_.initial_parameters(into); }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    ++batches;
    return source_.gradient(task);
  }
  std::uint64_t batches = 0;

 private:
  Quadratic source_{Scenario().parameter_count};
};

TEST(Script, WaitsForItsLoaderOnlyWhileMoreBatchesMayCome) {
  const Scenario scenario = scripts("bsp", 1, {.reads_ahead = 2});
  Quadratic source(scenario.parameter_count);
  const Script script(scenario, 0, source);
  EXPECT_FALSE(script.can_begin(4, {.samples = {0, {{4, 2}}}, .more = true}));
  EXPECT_TRUE(script.can_begin(4, {.samples = {0, {{4, 2}, {9, 1}}}, .more = true}));
  EXPECT_TRUE(script.can_begin(4, {.samples = {0, {{4, 2}}}, .more = false}));
  EXPECT_TRUE(script.can_begin(24, {.samples = {0, {{24, 2}}}, .more = true})) << "the epoch ends";
}

TEST(Script, TheRunEndsWithTheScriptsLastStep) {
  for (const std::uint64_t local_steps : {1U, 4U, 0U}) {
    for (const char* policy : kPolicies) {
      SCOPED_TRACE(::testing::Message() << policy << " with local steps " << local_steps);
      const SimResult epochs = run_well(scripts(policy, local_steps, {.reads_ahead = 3}));
      EXPECT_EQ(epochs.stats.samples.applied, 50U);
      EXPECT_EQ(epochs.why, "the script has ended");
      EXPECT_EQ(run_well(scripts(policy, local_steps, {.max_steps = 37})).stats.samples.applied,
                37U);
    }
  }
}

TEST(Script, TheOthersTrainTheBatchesOfAScriptThatEndsEarly) {
  for (const std::uint64_t local_steps : {1U, 4U}) {
    const SimResult result =
        run_well(scripts("bsp", local_steps, {.reads_ahead = 2, .breaks_after = {{}, 3}}));
    EXPECT_EQ(result.stats.samples.applied, 50U);
    EXPECT_LE(steps_of(result, 1), 3U);
  }
}

TEST(Script, TheLastMergeHasEveryLocalStepWhenTheMainScriptEndsEarly) {
  for (const char* policy : kPolicies) {
    CountingSource source;
    const SimResult result = run(scripts(policy, 4, {.breaks_after = {6}}), {.source = &source});
    EXPECT_EQ(result.failure, "") << policy;
    EXPECT_EQ(steps_of(result, 0), 6U) << policy;
    EXPECT_EQ(result.stats.samples.applied, source.batches) << policy;
  }
}

// These are the first seeds of the scenario files. CI runs more of them.
TEST(Script, KeepsEveryPromiseUnderFaults) {
  for (const char* name : {"script_gradients.json", "script_local_steps.json"}) {
    std::ifstream file(std::filesystem::path(PACELINE_SCENARIOS) / "fast" / name);
    const std::string text{std::istreambuf_iterator<char>(file), {}};
    for (std::uint64_t seed = 1; seed <= 20; ++seed) {
      EXPECT_EQ(run(draw_scenario(seed, text).value()).failure, "") << name << " --seed " << seed;
    }
  }
}

}  // namespace script_test
}  // namespace paceline::sim
