#include <algorithm>
#include <cmath>
#include <limits>

#include "paceline/base/text.h"
#include "paceline/sim/quadratic.h"
#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/testing.h"

namespace paceline::sim {
namespace bad_worker_test {

using namespace testing;

// Returns runs of two workers with and without barriers.
std::vector<TestScenario> all_kinds() {
  std::vector<TestScenario> all;
  for (const char* policy : {"bsp", "asp"}) {
    TestScenario& scenario = all.emplace_back(plain(policy));
    scenario.run.workers = 2;
    scenario.run.samples = 800;
    scenario.run.lr = 0.1;
    scenario.run.optimizer.momentum = 0.5;
  }
  return all;
}

SimResult run_and_learn(const TestScenario& scenario) {
  SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
  EXPECT_GT(Quadratic::accuracy(result.parameters), 0.8);
  return result;
}

TEST(BadWorker, OneHugeGradientIsLeftOutAndItsWorkerGoesOn) {
  for (TestScenario scenario : all_kinds()) {
    SCOPED_TRACE(describe(scenario));
    scenario.bad_worker = {.worker = {1}, .from = 15};
    const SimResult result = run_and_learn(scenario);
    ASSERT_EQ(result.stats.alerts.size(), 1U);
    EXPECT_THAT(result.stats.alerts[0].text, ::testing::HasSubstr("worker 1"));
    EXPECT_TRUE(result.stats.failures.empty());
    EXPECT_GT(steps_of(result, 1), 40U);
  }
}

TEST(BadWorker, IsRemovedIfItKeepsSendingGarbageOrNan) {
  for (TestScenario scenario : all_kinds()) {
    for (const float factor : {1e12F, std::numeric_limits<float>::quiet_NaN()}) {
      SCOPED_TRACE(cat(describe(scenario), ", ", factor));
      scenario.bad_worker = {.worker = {1}, .from = 15, .steps = 1'000'000, .factor = factor};
      const SimResult result = run_and_learn(scenario);
      EXPECT_EQ(result.stats.alerts.size(), 3U);
      ASSERT_FALSE(result.stats.failures.empty());
      EXPECT_EQ(result.stats.failures[0].node, worker_node({1}));
      EXPECT_EQ(result.stats.failures[0].cause, core::FailureCause::Outlier);
    }
  }
}

TEST(BadWorker, TheMainScriptStaysButItsGarbageIsLeftOut) {
  TestScenario scenario = plain("asp");
  scenario.run.workers = 2;
  scenario.dataset_size = 30;
  run_as_script(scenario, {.epochs = 6});
  scenario.bad_worker = {.worker = {0}, .from = 10, .steps = 1'000'000};
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.samples.applied, 180U);
  EXPECT_EQ(result.stats.alerts.size(), 3U);
  EXPECT_TRUE(result.stats.failures.empty());
}

// Returns a run for each kind of push. All workers but the first are on other hosts.
std::vector<TestScenario> all_encodings() {
  std::vector<TestScenario> all;
  const auto add = [&](const char* policy, const char* code, Compression compression) {
    TestScenario& scenario = all.emplace_back(plain(policy));
    scenario.run.code = code;
    scenario.run.compression = compression;
    scenario.run.samples = 640;
    scenario.hosts = {{}, {}, {}, {}};
    scenario.run.quorum.machines = 4;
    scenario.speeds = {
        {.step = milliseconds(60)}, {.step = milliseconds(30)}, {.step = milliseconds(60)}};
    scenario.tensors = {{24, 20}, {20, 16}};
    scenario.parameter_count = 800;
  };
  using enum Compression;
  for (const Compression compression : {Float32, Int8, Int4, LowRank}) {
    add("bsp", "", compression);
    add("elastic_bsp:6", "", compression);
    add("bsp", "frc:s=1", compression);
  }
  for (const char* code : {"uncoded", "ye_abbe:s=1,d=3", "lowrank", "lowrank(frc:s=1)"})
    add("bsp", code, Float32);
  return all;
}

TEST(BadWorker, IsNamedAndRemovedIfItsPayloadsAreCorrupt) {
  for (TestScenario scenario : all_encodings()) {
    for (const float factor : {1e12F, std::numeric_limits<float>::quiet_NaN()}) {
      SCOPED_TRACE(cat(describe(scenario), ", ", factor));
      scenario.bad_worker = {{1}, 3, 1'000'000, factor, true};
      const SimResult result = run_well(scenario);
      EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
      ASSERT_EQ(result.stats.alerts.size(), 3U);
      EXPECT_THAT(result.stats.alerts[0].text, ::testing::ContainsRegex("worker 1.* corrupt push"));
      ASSERT_FALSE(result.stats.failures.empty());
      EXPECT_EQ(result.stats.failures[0].cause, core::FailureCause::Outlier);
    }
  }
}

// A quadratic of two matrices, whose gradients have full rank.
class Matrices final : public core::GradientSource {
 public:
  std::uint64_t parameter_count() const override { return 800; }
  std::vector<Tensor> tensors() const override { return {{"a", {24, 20}}, {"b", {20, 16}}}; }
  void initial_parameters(std::span<float> all) override { quadratic_.initial_parameters(all); }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    return quadratic_.gradient(task);
  }

 private:
  Quadratic quadratic_{800};
};

// The gradients grow until they overflow.
TEST(BadWorker, NobodyIsBlamedForDivergence) {
  for (TestScenario scenario : all_encodings()) {
    SCOPED_TRACE(describe(scenario));
    scenario.run.samples = 100'000;
    scenario.run.lr = 10;
    Matrices source;
    const SimResult result = simulate(Scenario(scenario), {.source = &source});
    EXPECT_THAT(result.error, ::testing::HasSubstr("diverged"));
    for (const core::Alert& alert : result.stats.alerts)
      EXPECT_THAT(alert.text, ::testing::Not(::testing::HasSubstr("corrupt push")));
  }
}

// One sample has a huge gradient on every worker.
class Spiky final : public core::GradientSource {
 public:
  std::uint64_t parameter_count() const override { return 24; }
  void initial_parameters(std::span<float> parameters) override {
    std::ranges::fill(parameters, 0);
  }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    const float value = std::ranges::count(task.samples, 7U) > 0 ? 1e6F : 1;
    for (const std::span<float> shard : task.gradient) std::ranges::fill(shard, value);
    return core::GradientResult{};
  }
};

TEST(BadWorker, NobodyIsBlamedForALossSpike) {
  for (TestScenario scenario : all_kinds()) {
    SCOPED_TRACE(describe(scenario));
    scenario.dataset_size = scenario.run.samples;
    scenario.start_at = {seconds(0)};  // The checker must not expect the steps of a calm run.
    Spiky source;
    const SimResult result = run(scenario, {.source = &source});
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.stats.samples.applied, scenario.run.samples);
    EXPECT_EQ(result.stats.pushes.dropped, 1U);
    EXPECT_TRUE(result.stats.alerts.empty());
  }
}

}  // namespace bad_worker_test
}  // namespace paceline::sim
