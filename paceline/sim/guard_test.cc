#include <algorithm>
#include <cmath>

#include "paceline/sim/quadratic.h"
#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/testing.h"

// Runs in which stale gradients make SGD unstable.
namespace paceline::sim {
namespace guard_test {

using namespace testing;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::SizeIs;

TestScenario unstable(const std::string& policy) {
  TestScenario scenario = plain(policy);
  scenario.run.samples = 4000;
  scenario.run.batch_size = 8;
  scenario.run.lr = 2.5;
  scenario.run.optimizer.momentum = 0.9;
  scenario.run.momentum_scale = optim::MomentumScale::Backdated;
  scenario.run.has_staleness_guard = true;
  return scenario;
}

bool has_returned(const SimResult& result) {
  return std::ranges::count(result.stats.pushes.differences, "stale_gradients",
                            &core::Difference::kind) > 0;
}

void expect_rescue(const SimResult& result) {
  EXPECT_TRUE(has_returned(result));
  EXPECT_GT(Quadratic::accuracy(result.parameters), 0.3);
  EXPECT_EQ(result.stats.samples.skipped, 0U);
}

TEST(Guard, RescuesARunThatDivergesWithoutIt) {
  for (const char* const policy : {"asp", "ssp:2", "dssp:1-4", "elastic_bsp:6"}) {
    SCOPED_TRACE(policy);
    TestScenario scenario = unstable(policy);
    const SimResult result = run_well(scenario);
    expect_rescue(result);
    ASSERT_THAT(result.stats.alerts, SizeIs(1));
    EXPECT_THAT(result.stats.alerts[0].text, HasSubstr("stale gradients made SGD unstable"));
    scenario.run.has_staleness_guard = false;
    EXPECT_FALSE(Quadratic::accuracy(simulate(scenario).parameters) > 1e-3);
  }
}

TEST(Guard, ChangesNoBitOfAStableRun) {
  TestScenario scenario = unstable("elastic_bsp:6");
  scenario.run.lr = 0.05;
  const SimResult guarded = run_well(scenario);
  scenario.run.has_staleness_guard = false;
  EXPECT_EQ(guarded.parameters, run_well(scenario).parameters);
  EXPECT_THAT(guarded.stats.alerts, IsEmpty());
}

TEST(Guard, ARunThatDivergesAnywayFails) {
  for (const std::uint32_t workers : {1U, 4U}) {
    TestScenario scenario = unstable("asp");
    scenario.run.workers = workers;
    scenario.speeds.resize(workers);
    scenario.run.lr = 4.2;  // Synchronous steps are stable up to 2 (1 + momentum).
    scenario.may_fail = true;
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.exit_code, 4);
    EXPECT_THAT(result.why, HasSubstr("although no gradient was stale"));
    EXPECT_EQ(has_returned(result), workers > 1);
  }
}

// Two gradients are huge. At the weights that they lead to, no gradient is finite.
class Cliff final : public core::GradientSource {
 public:
  explicit Cliff(const TestScenario& scenario) : quadratic_(scenario.parameter_count) {}
  std::uint64_t parameter_count() const override { return quadratic_.parameter_count(); }
  void initial_parameters(std::span<float> all) override { quadratic_.initial_parameters(all); }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    auto result = quadratic_.gradient(task);
    float& first = task.gradient.front().front();
    if (++calls_ == 40 || calls_ == 41) first = 1e9F;
    if (std::abs(task.parameters.front().front()) > 1e3F) first = NAN;
    return result;
  }

 private:
  Quadratic quadratic_;
  int calls_ = 0;
};

TEST(Guard, RescuesARunThatOverflowsAtOnce) {
  TestScenario scenario = unstable("asp");
  scenario.run.workers = 2;
  scenario.speeds.resize(2);
  scenario.run.lr = 0.05;
  Cliff source(scenario);
  const SimResult result = run(scenario, {.source = &source});
  EXPECT_EQ(result.failure, "");
  EXPECT_EQ(result.exit_code, 0) << result.why;
  expect_rescue(result);
}

TEST(Guard, AScriptGoesOnWithOneStepForEachBatch) {
  for (const std::uint64_t positions : {1U, 16U}) {
    SCOPED_TRACE(positions);
    TestScenario scenario = unstable("dssp:1-4");
    scenario.run.lr = 1.6;
    scenario.dataset_size = 100 * positions;
    run_as_script(scenario, {.reads_ahead = 2, .epochs = 3, .positions = positions});
    const SimResult result = run_well(scenario);
    EXPECT_TRUE(has_returned(result));
    EXPECT_EQ(result.stats.samples.applied, 300U);
    EXPECT_GT(Quadratic::accuracy(result.parameters), 0.02);
  }
}

TEST(Guard, WorkersGetTheCalmWeightsExactlyOverAQuantizedLink) {
  TestScenario scenario = unstable("asp");
  scenario.run.lr = 1.4;  // The rounding errors need some margin to the limit of stability.
  scenario.parameter_count = 400;
  scenario.run.compression = Compression::Int4;
  expect_rescue(run_well(scenario));
}

// The return takes about as long as one slow step, and comes within two seconds.
TEST(Guard, ANewCoordinatorContinuesEachStage) {
  for (int at = 100; at < 2500; at += 67) {
    SCOPED_TRACE(at);
    TestScenario scenario = unstable("elastic_bsp:6");
    scenario.run.samples = 2400;
    scenario.faults = {{.node = kCoordinator, .at = milliseconds(at)}};
    expect_rescue(run_well(scenario));
  }
}

TEST(Guard, ARunStaysSynchronousWithNewServers) {
  TestScenario scenario = unstable("asp");
  scenario.run.checkpoints.every_samples = 1000;
  scenario.faults = {{.node = server_node(1), .at = seconds(12)}};
  const SimResult result = run_well(scenario);
  EXPECT_THAT(result.stats.failures, SizeIs(1));
  expect_rescue(result);
  EXPECT_THAT(result.stats.alerts, SizeIs(1)) << "it has not become unstable again";
}

TEST(Guard, KeepsEveryInvariantUnderFaults) {
  int returns = 0;
  int returns_with_tables = 0;
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    const TestScenario scenario = draw_unstable(seed);
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "") << "again: paceline-swarm --unstable --verbose --seed " << seed;
    if (has_returned(result)) ++(scenario.tables.empty() ? returns : returns_with_tables);
  }
  EXPECT_GE(returns, 5);
  EXPECT_GE(returns_with_tables, 1);
}

}  // namespace guard_test
}  // namespace paceline::sim
