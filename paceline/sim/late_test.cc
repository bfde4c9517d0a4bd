#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/testing.h"

namespace paceline::sim {
namespace late_test {

using namespace testing;

const char* const kElasticPolicies[] = {"dssp", "elastic_bsp"};

// Three workers make steps of 0.1 s for about a minute, but `slow` changes the steps of one worker.
TestScenario slowed(const std::string& policy, std::uint32_t worker, SlowPhase slow) {
  TestScenario scenario = plain(policy);
  scenario.run.workers = 3;
  scenario.run.samples = 1200 * scenario.run.batch_size;
  scenario.speeds.assign(3, {.step = milliseconds(100), .jitter = 0.05});
  scenario.speeds[worker].slow = {slow};
  return scenario;
}

// The first seeds of `paceline-swarm --stalls`.
TEST(LateWorkers, DelayTheOthersByAFewStepsUnlessTakeoversAreOff) {
  std::uint64_t delayed = 0;
  for (std::uint64_t seed = 1; seed <= 6; ++seed) {
    TestScenario scenario = draw_stalls(seed);
    run_well(scenario);
    scenario.run.takes_over = false;
    delayed += run(scenario).failure.find("invariant 17") != std::string::npos;
  }
  EXPECT_GE(delayed, 3U);
}

TEST(LateWorkers, LoseOneGradientInAStallAndStayInTheRun) {
  for (const std::string policy : {"dssp", "elastic_bsp", "bsp", "ssp:3", "dssp_literal",
                                   "elastic_bsp:15,predictor=last,points=paper"}) {
    SCOPED_TRACE(policy);
    TestScenario scenario = slowed(policy, 1, {});
    scenario.run.samples /= 4;
    scenario.faults = {
        {.kind = Fault::Kind::Pause, .node = worker_node({1}), .step = 20, .length = seconds(2)}};
    const SimResult result = run_well(scenario);
    const auto stalls = static_cast<std::uint64_t>(std::ranges::count(kElasticPolicies, policy));
    EXPECT_EQ(result.stats.workers[1].late.stalls, stalls);
    EXPECT_EQ(result.stats.pushes.cancelled, stalls);
    EXPECT_TRUE(result.stats.failures.empty());
    EXPECT_GT(steps_of(result, 1), 70U);
  }
}

TEST(LateWorkers, ThatHaveOnlyBecomeSlowerKeepContributing) {
  for (const char* policy : kElasticPolicies) {
    SCOPED_TRACE(policy);
    EXPECT_EQ(run_well(slowed(policy, 1, {3, seconds(1), Time::max()})).stats.pushes.cancelled, 0U);
    const SimResult result = run_well(slowed(policy, 1, {15, seconds(1), Time::max()}));
    EXPECT_LE(result.stats.pushes.cancelled, 2U);
    EXPECT_GT(steps_of(result, 1), 40U);
  }
}

// To the coordinator, a validation is a very long step of a process that still answers.
TEST(LateWorkers, DoNotIncludeAMainScriptThatValidates) {
  for (const char* policy : kElasticPolicies) {
    for (const std::uint32_t worker : {0U, 1U}) {
      TestScenario scenario = slowed(policy, worker, {100, seconds(2), seconds(3)});
      scenario.dataset_size = 200;
      run_as_script(scenario, {});
      EXPECT_EQ(run_well(scenario).stats.pushes.cancelled > 0, worker != 0) << policy;
    }
  }
}

// Worker 1 stalls in its first step, for longer than the run lasts.
TEST(LateWorkers, StayInTheirStallAfterACancellation) {
  for (const char* policy : {"k_sync:2", "dssp"}) {
    TestScenario scenario = slowed(policy, 1, {});
    scenario.run.samples /= 10;
    scenario.speeds[1].stalls = {.every = milliseconds(5), .length = seconds(1)};
    EXPECT_EQ(run_well(scenario).stats.pushes.cancelled, 1U) << policy;
  }
}

}  // namespace late_test
}  // namespace paceline::sim
