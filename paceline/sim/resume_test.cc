#include <algorithm>

#include "paceline/sim/quadratic.h"
#include "tests/sim/testing.h"

// Runs that go on from a checkpoint of another run, with other workers and servers.
namespace paceline::sim {
namespace resume_test {

using namespace testing;

// All checkpoints that a run takes.
std::vector<core::Save> checkpoints_of(TestScenario scenario) {
  std::vector<core::Save> all;
  scenario.run.checkpoints.every_samples = 30;
  const SimResult result =
      run(scenario, {.saved = [&](const core::Save& save) { all.push_back(save); }});
  EXPECT_EQ(result.failure, "");
  return all;
}

SimResult go_on(TestScenario scenario, const core::Save& save) {
  scenario.run.history.resume = std::make_shared<const core::Checkpoint>(save.checkpoint);
  return simulate(scenario);
}

TEST(Resume, UnderBspARunEndsWithTheSameBitsWhereverItIsTakenUp) {
  for (const char* const optimizer : {"sgd", "adamw"}) {
    TestScenario scenario = plain("bsp");
    scenario.run.optimizer.name = optimizer;
    if (scenario.run.optimizer.name == "sgd") scenario.run.optimizer.momentum = 0.9;
    scenario.run.schedule.name = optim::ScheduleName::Cosine;
    const SimResult whole = run_well(scenario);
    const auto saves = checkpoints_of(scenario);
    ASSERT_GT(saves.size(), 4U);
    for (const core::Save& save : saves) {
      if (save.when != core::Save::When::Running) continue;
      scenario.run.servers = 1 + static_cast<std::uint32_t>(save.checkpoint.version % 3);
      const SimResult rest = go_on(scenario, save);
      EXPECT_EQ(rest.parameters, whole.parameters) << optimizer << ", " << save.checkpoint.samples;
      EXPECT_EQ(rest.stats.version, whole.stats.version);
    }
  }
}

TEST(Resume, EverySampleIsTrainedOnceWhateverThePolicyAndTheNumberOfWorkers) {
  for (const char* const policy : kPolicies) {
    TestScenario scenario = plain(policy);
    for (const core::Save& save : checkpoints_of(scenario)) {
      if (save.when != core::Save::When::Running) continue;
      scenario.run.workers = 1 + static_cast<std::uint32_t>(save.checkpoint.version % 5);
      const SimResult rest = go_on(scenario, save);
      EXPECT_EQ(rest.exit_code, 0) << policy << ": " << rest.why << rest.endless;
      EXPECT_EQ(rest.stats.samples.applied, 240U) << policy;
    }
  }
}

TEST(Resume, ThePolicyGoesOnWhereItWas) {
  TestScenario scenario = plain("elastic_bsp:2");
  const core::Checkpoint then = checkpoints_of(scenario).at(3).checkpoint;
  ASSERT_GT(then.policy_state.superstep, 1U);
  ASSERT_GT(then.policy_state.behind, 0);
  // Stopped before its first push, the run saves what it began with.
  scenario.speeds = {{.step = seconds(60)}};
  scenario.departures = {{kCoordinator, seconds(1)}};
  scenario.run.history.resume = std::make_shared<const core::Checkpoint>(then);
  const auto saved_by = [&](const std::string& policy) {
    scenario.policy = policy;
    protocol::PolicyState state;
    simulate(scenario,
             {.saved = [&](const core::Save& save) { state = save.checkpoint.policy_state; }});
    return state;
  };
  EXPECT_EQ(saved_by("elastic_bsp:2"), then.policy_state);
  EXPECT_EQ(saved_by("ssp:2"), protocol::PolicyState{}) << "another policy begins anew";
}

// Another coordinator takes over from the servers.
TEST(Takeover, UnderBspTheBitsAreThoseOfARunWithOneCoordinator) {
  TestScenario scenario = plain("bsp");
  scenario.run.optimizer.momentum = 0.9;
  scenario.run.schedule.name = optim::ScheduleName::Cosine;
  scenario.run.samples = 2400;
  const SimResult whole = run_well(scenario);
  for (int deaths = 1; deaths <= 30; ++deaths) {
    // The agent starts the next coordinator after a second.
    scenario.faults.push_back({.node = kCoordinator, .at = milliseconds(17 + 1907 * deaths)});
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.ends.size(), 7U + static_cast<std::size_t>(deaths)) << "all were killed";
    EXPECT_EQ(result.parameters, whole.parameters) << deaths;
    EXPECT_EQ(result.stats.samples.applied, 2400U);
    EXPECT_EQ(result.stats.version, whole.stats.version);
  }
}

// Counts the samples that workers compute.
class CountingQuadratic final : public core::GradientSource {
 public:
  explicit CountingQuadratic(const TestScenario& scenario) : quadratic_(scenario.parameter_count) {}
  std::uint64_t parameter_count() const override { return quadratic_.parameter_count(); }
  void initial_parameters(std::span<float> parameters) override {
    quadratic_.initial_parameters(parameters);
  }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    samples += task.samples.size();
    return quadratic_.gradient(task);
  }
  std::uint64_t samples = 0;

 private:
  Quadratic quadratic_;
};

TEST(Takeover, EverySampleIsComputedAndAppliedOnceWhateverThePolicyAndTheMoment) {
  for (const char* const policy : kPolicies) {
    for (int at = 100; at < 3000; at += 37) {
      TestScenario scenario = plain(policy);
      scenario.run.evaluation.enabled = true;
      scenario.faults = {{.kind = Fault::Kind::Kill,
                          .node = kCoordinator,
                          .at = milliseconds(at),
                          .restart_after = milliseconds(50)}};
      CountingQuadratic source(scenario);
      const SimResult result = run(scenario, {.source = &source});
      SCOPED_TRACE(::testing::Message() << policy << " " << at);
      EXPECT_EQ(result.failure, "");
      EXPECT_EQ(result.stats.samples.applied, 240U);
      EXPECT_EQ(source.samples, 240U) << "workers go on with the steps that they have";
    }
  }
}

TEST(Takeover, ARunGoesBackToTheLastCheckpointThatIsNotTorn) {
  TestScenario scenario = plain("bsp");
  const SimResult whole = run_well(scenario);
  scenario.torn = {1, 2};
  scenario.run.checkpoints.every_samples = 16;
  std::uint64_t torn = 0;
  for (int at = 500; at < 2500; at += 97) {
    scenario.faults = {{.node = server_node(1), .at = milliseconds(at)}};
    const SimResult result = run_well(scenario);
    EXPECT_EQ(result.parameters, whole.parameters) << at;
    EXPECT_GT(result.stats.samples.again.server, 0U) << at;
    torn += result.torn_checkpoints;
  }
  EXPECT_GT(torn, 0U);
}

// These workers cache no weights, so the run repeats the steps since its checkpoint.
TEST(Takeover, ThirtyKillsOverAllRolesLoseNoSampleAndUnderBspChangeNoBit) {
  const NodeId all[] = {kCoordinator, server_node(0), worker_node({1}), server_node(1)};
  for (const char* const policy : kPolicies) {
    TestScenario scenario = plain(policy);
    scenario.run.optimizer.momentum = 0.9;
    scenario.run.samples = 4800;
    const SimResult whole = run_well(scenario);
    scenario.run.checkpoints.every_samples = 64;
    for (int death = 0; death < 30; ++death) {
      Fault fault{.kind = Fault::Kind::Kill,
                  .node = all[death % 4],
                  .at = milliseconds(417 + 1407 * death)};
      fault.restart_after = milliseconds(100);
      scenario.faults.push_back(fault);
    }
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "") << policy;
    EXPECT_GE(std::ranges::count(result.ends, -9, &ProcessEnd::exit_code), 30) << policy;
    EXPECT_EQ(result.stats.samples.applied, 4800U) << policy;
    if (scenario.policy == "bsp") {
      EXPECT_EQ(result.parameters, whole.parameters);
    }
  }
}

}  // namespace resume_test
}  // namespace paceline::sim
