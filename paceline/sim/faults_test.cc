#include "paceline/protocol/codec.h"
#include "tests/sim/testing.h"

// One fault each, by name. The checkers verify all invariants in every one of these runs.
namespace paceline::sim {
namespace faults_test {

using namespace testing;
using ::testing::HasSubstr;
using Kind = Fault::Kind;

class Faults : public ::testing::TestWithParam<const char*> {};
INSTANTIATE_TEST_SUITE_P(Sim, Faults, ::testing::ValuesIn(kPolicies));
INSTANTIATE_TEST_SUITE_P(Backup, Faults, ::testing::Values("backup:1"));
INSTANTIATE_TEST_SUITE_P(Ringmaster, Faults, ::testing::Values("ringmaster:4"));

// Design 2 and invariant 6: the others go on, and somebody else computes the lost batch.
TEST_P(Faults, AnyWorkerKilledInMidStepIsLeftBehind) {
  for (std::uint32_t worker = 0; worker < 4; ++worker) {
    TestScenario scenario = plain(GetParam());
    scenario.faults = {{.kind = Kind::Kill, .node = worker_node({worker}), .step = 3}};
    const SimResult result = run_well(scenario);
    EXPECT_EQ(steps_of(result, worker), 3U);
    EXPECT_EQ(result.stats.samples.leases_lost, 1U);
    EXPECT_EQ(result.stats.pushes.applied, 60U);
    ASSERT_EQ(result.stats.failures.size(), 1U);
    EXPECT_EQ(result.stats.failures[0].signal, 9);
    EXPECT_EQ(result.stats.failures[0].node, worker_node({worker}));
    EXPECT_EQ(result.stats.failures[0].at_step, 3U);
    EXPECT_LT(result.ended, seconds(15)) << "a broken connection is noticed at once";
  }
}

TEST_P(Faults, ARestartedWorkerTakesItsSlotAgain) {
  TestScenario scenario = plain(GetParam());
  scenario.faults = {{.kind = Kind::Kill,
                      .node = worker_node({1}),
                      .step = 3,
                      .restart_after = milliseconds(100)}};
  const SimResult result = run_well(scenario);
  EXPECT_GT(steps_of(result, 1), 5U);
}

TEST_P(Faults, AllButOneWorkerKilled) {
  TestScenario scenario = plain(GetParam());
  for (std::uint32_t w = 0; w < 3; ++w) {
    scenario.faults.push_back({.kind = Kind::Kill, .node = worker_node({w}), .step = 2 + w});
  }
  EXPECT_EQ(run_well(scenario).stats.pushes.applied, 60U);
}

TEST_P(Faults, NoWorkerLeftEndsTheRunWithTheReason) {
  for (const bool is_reported : {true, false}) {
    TestScenario scenario = plain(GetParam());
    scenario.reports_deaths = is_reported;
    scenario.may_fail = true;
    for (std::uint32_t w = 0; w < 4; ++w) {
      scenario.faults.push_back({.kind = Kind::Kill, .node = worker_node({w}), .step = 2});
    }
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.exit_code, 4);
    EXPECT_THAT(result.why, HasSubstr("no worker is left"));
    EXPECT_LT(result.ends.front().at, seconds(3));
    EXPECT_LT(result.ended, is_reported ? seconds(3) : seconds(30));
  }
}

// A zombie: it was paused for so long that the run went on without it. What it has is dropped.
TEST_P(Faults, APausedWorkerIsFencedAndComesBack) {
  TestScenario scenario = plain(GetParam());
  scenario.run.samples = 4800;
  scenario.faults = {
      {.kind = Kind::Pause, .node = worker_node({2}), .step = 3, .length = seconds(18)}};
  const SimResult result = run_well(scenario);
  ASSERT_FALSE(result.stats.failures.empty());
  EXPECT_EQ(result.stats.failures[0].cause, core::FailureCause::Silence);
  // It was paused in the first second.
  const bool is_late =
      scenario.policy.starts_with("dssp:") || scenario.policy.starts_with("elastic");
  const bool all_wait = !is_late && scenario.policy != "asp" &&
                        !scenario.policy.starts_with("backup") &&
                        !scenario.policy.starts_with("ringmaster");
  EXPECT_EQ(result.stats.failures[0].at < seconds(4), all_wait);
  EXPECT_GT(steps_of(result, 2), 3U);
  EXPECT_EQ(is_late ? result.stats.pushes.cancelled : result.stats.samples.leases_lost, 1U);
}

TEST_P(Faults, OneLeavesWhileAnotherJoins) {
  for (std::int64_t at = 600; at < 800; at += 13) {
    TestScenario scenario = plain(GetParam());
    scenario.run.workers = 3;
    scenario.reports_deaths = false;
    scenario.start_at = {Duration{}, Duration{}, milliseconds(700)};
    scenario.faults = {{.kind = Kind::Stop, .node = worker_node({1}), .at = milliseconds(at)}};
    const SimResult result = run_well(scenario);
    EXPECT_EQ(result.stats.samples.applied, 240U) << at;
    EXPECT_TRUE(result.stats.failures.empty()) << at;
    EXPECT_GT(steps_of(result, 2), 0U) << at;
  }
}

TEST_P(Faults, ShrinkingToOneWorkerCountsEachSampleOnce) {
  TestScenario scenario = plain(GetParam());
  scenario.run.workers = 2;
  scenario.faults = {{.kind = Kind::Kill, .node = worker_node({1}), .step = 3}};
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.samples.applied, 240U);
  EXPECT_EQ(result.stats.samples.again.worker, 4U) << "the batch that it had";
  EXPECT_EQ(result.stats.samples.skipped, 0U);
}

TEST_P(Faults, AShortPauseCostsNothingButTime) {
  TestScenario scenario = plain(GetParam());
  scenario.faults = {
      {.kind = Kind::Pause, .node = worker_node({2}), .step = 3, .length = seconds(2)},
      {.kind = Kind::Pause, .node = kCoordinator, .at = milliseconds(500), .length = seconds(8)},
      {.kind = Kind::Pause, .node = server_node(0), .at = milliseconds(700), .length = seconds(8)}};
  const SimResult result = run_well(scenario);
  EXPECT_TRUE(result.stats.failures.empty());
  EXPECT_EQ(result.stats.samples.leases_lost, 0U);
}

// It hears nobody while it is frozen itself, and blames nobody for it. A worker that was frozen for
// longer than its own timeout comes back instead of giving up.
TEST_P(Faults, WhoeverWasFrozenItselfDoesNotTakeTheOthersForDead) {
  TestScenario scenario = plain(GetParam());
  scenario.run.evaluation.enabled = true;
  scenario.faults = {
      {.kind = Kind::Pause, .node = kCoordinator, .at = milliseconds(700), .length = seconds(25)}};
  const SimResult result = run_well(scenario);
  EXPECT_TRUE(result.stats.failures.empty());
  EXPECT_GT(result.stats.last_applied - result.stats.started, seconds(25)) << "users see real time";

  scenario.run.samples = 24'000;
  scenario.faults = {
      {.kind = Kind::Pause, .node = worker_node({2}), .step = 3, .length = seconds(50)}};
  EXPECT_GT(steps_of(run_well(scenario), 2), 10U);
}

TEST_P(Faults, AServerKilledEndsTheRunAndIsNamed) {
  for (const bool is_reported : {true, false}) {
    TestScenario scenario = plain(GetParam());
    scenario.reports_deaths = is_reported;
    scenario.may_fail = true;
    scenario.agent.restarts = 0;
    scenario.faults = {{.kind = Kind::Kill, .node = server_node(1), .at = milliseconds(700)}};
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.exit_code, 4);
    EXPECT_THAT(result.why, HasSubstr("server 1"));
    EXPECT_LT(result.ended, seconds(25));
    ASSERT_FALSE(result.stats.failures.empty());
    EXPECT_EQ(result.stats.failures[0].node, server_node(1));
  }
}

TEST_P(Faults, AFrozenServerEndsTheRunAndIsNamed) {
  TestScenario scenario = plain(GetParam());
  scenario.may_fail = true;
  scenario.agent.restarts = 0;
  scenario.faults = {{.kind = Kind::Pause,
                      .node = server_node(1),
                      .at = milliseconds(700),
                      .length = seconds(40)}};
  const SimResult result = run(scenario);
  EXPECT_EQ(result.failure, "");
  EXPECT_EQ(result.exit_code, 4);
  EXPECT_THAT(result.why, HasSubstr("server 1"));
}

// The worker steps aside without blame, and everybody else goes on.
TEST_P(Faults, AWorkerCutOffFromOneServerLeaves) {
  TestScenario scenario = plain(GetParam());
  scenario.run.takes_over = false;  // The others would finish before it gives up.
  scenario.cuts = {{.from = worker_node({1}),
                    .to = server_node(0),
                    .begin = milliseconds(700),
                    .end = std::chrono::hours(48)}};
  const SimResult result = run_well(scenario);
  EXPECT_TRUE(result.stats.failures.empty());
  EXPECT_EQ(result.stats.samples.leases_lost, 1U);
  EXPECT_EQ(result.stats.pushes.applied, 60U);
}

TEST_P(Faults, OneWayCutsAreCutsToo) {
  for (const bool outward : {true, false}) {
    TestScenario scenario = plain(GetParam());
    scenario.cuts = {{.from = outward ? worker_node({1}) : kCoordinator,
                      .to = outward ? kCoordinator : worker_node({1}),
                      .both_ways = false,
                      .begin = milliseconds(700),
                      .end = std::chrono::hours(48)}};
    const SimResult result = run_well(scenario);
    EXPECT_EQ(result.stats.pushes.applied, 60U);
  }
}

TEST_P(Faults, AShortPartitionHeals) {
  TestScenario scenario = plain(GetParam());
  for (const NodeId a : {worker_node({1}), server_node(0)}) {
    scenario.cuts.push_back(
        {.from = a, .to = kCoordinator, .begin = milliseconds(500), .end = seconds(9)});
  }
  const SimResult result = run_well(scenario);
  EXPECT_TRUE(result.stats.failures.empty());
  EXPECT_EQ(result.link_breaks, run_well(plain(GetParam())).link_breaks) << "those at the end";
}

TEST_P(Faults, BrokenLinksComeBack) {
  TestScenario scenario = plain(GetParam());
  scenario.run.evaluation.enabled = true;
  scenario.run.evaluation.every_samples = 20;
  for (std::int64_t n = 1; n < 20; ++n) {
    scenario.faults.push_back({.kind = Kind::BreakLink,
                               .node = worker_node({static_cast<std::uint32_t>(n % 4)}),
                               .at = n * milliseconds(130),
                               .peer = n % 2 == 0 ? kCoordinator : server_node(0)});
    scenario.faults.push_back({.kind = Kind::BreakLink,
                               .node = n % 3 == 0 ? kEvaluator : server_node(1),
                               .at = n * milliseconds(170),
                               .peer = kCoordinator});
  }
  run_well(scenario);
}

// Two processes for one slot: the later one has it, the other one is refused and ends.
TEST_P(Faults, OfTwoProcessesForOneSlotOneStays) {
  TestScenario scenario = plain(GetParam());
  scenario.reports_deaths = false;
  scenario.faults = {{.kind = Kind::Twin, .node = worker_node({1}), .at = milliseconds(700)}};
  const SimResult result = run_well(scenario);
  ASSERT_FALSE(result.ends.empty());
  EXPECT_EQ(result.ends[0].node, worker_node({1}));
  EXPECT_EQ(result.ends[0].exit_code, 4);
  EXPECT_THAT(result.ends[0].why, HasSubstr("refused"));
  EXPECT_GT(steps_of(result, 1), 5U);
}

// The one that is refused hears of it, though the other one has taken its link meanwhile. Else they
// would push each other out for ever.
TEST(Twins, DoNotFightOverASlowNetwork) {
  TestScenario scenario = plain("asp");
  scenario.run.samples = 4000;
  scenario.network.latency = milliseconds(70);
  scenario.faults = {{.kind = Kind::Twin, .node = worker_node({1}), .at = seconds(3)}};
  const SimResult result = run_well(scenario);
  EXPECT_LE(result.stats.failures.size(), 2U);
}

TEST_P(Faults, AStoppedWorkerSaysGoodbye) {
  TestScenario scenario = plain(GetParam());
  scenario.reports_deaths = false;
  scenario.faults = {{.kind = Kind::Stop, .node = worker_node({1}), .step = 3}};
  const SimResult result = run_well(scenario);
  EXPECT_TRUE(result.stats.failures.empty());
  EXPECT_EQ(result.ends[0].exit_code, 130);
}

TEST(Stop, AsksAllToEndAndTheyDo) {
  TestScenario scenario = plain("bsp");
  scenario.may_fail = true;
  scenario.faults = {{.kind = Kind::Stop, .node = kCoordinator, .at = milliseconds(700)}};
  const SimResult result = run(scenario);
  EXPECT_EQ(result.failure, "");
  EXPECT_EQ(result.exit_code, 130);
  EXPECT_EQ(result.ends.size(), 7U);
  EXPECT_LT(result.ended, seconds(1));
}

// The rank is sometimes too small here, so a server asks for the layer. A stopped worker comes
// back just as the next one stops: never is more than one missing, and nobody is waited for.
TEST(Sketches, AreNeverWaitedForWhileOneWorkerIsStopped) {
  for (std::int64_t i = 0; i < 40; ++i) {
    TestScenario scenario = plain("bsp");
    scenario.run.code = "lowrank(crc:s=1),rank=1";
    scenario.tensors = {{20, 16}, {12, 10}};
    scenario.parameter_count = 440;
    scenario.speeds = {{.step = milliseconds(60)}};
    const Duration back = milliseconds(1200 + 4 * i);  // at any moment of a step
    scenario.faults = {
        {.kind = Kind::Pause,
         .node = worker_node({0}),
         .at = milliseconds(700),
         .length = back - milliseconds(700)},
        {.kind = Kind::Pause, .node = worker_node({1}), .at = back, .length = seconds(14)}};
    const SimResult result = run_well(scenario);
    EXPECT_LT(result.stats.last_applied, seconds(10)) << "back after " << back.count();
  }
}

TEST(Sketches, GetANewCodeWhenMoreAreLostThanTheCodeCanBearAtAnyMoment) {
  for (std::int64_t i = 0; i < 40; ++i) {
    TestScenario scenario = plain("bsp");
    scenario.run.code = i % 2 == 0 ? "lowrank(frc:s=1),rank=1" : "lowrank(crc:s=1),rank=1";
    scenario.tensors = {{20, 16}, {12, 10}};
    scenario.parameter_count = 440;
    scenario.speeds = {{.step = milliseconds(60)}};
    scenario.faults = {
        {.kind = Kind::Kill, .node = worker_node({3}), .at = milliseconds(700)},
        {.kind = Kind::Kill, .node = worker_node({2}), .at = milliseconds(1200 + 4 * i)}};
    const SimResult result = run_well(scenario);
    EXPECT_EQ(result.stats.samples.applied, 240U) << i;
    EXPECT_LT(result.ended, seconds(25));
  }
}

// ---- the start ----

TEST(Start, GoesOnWithThoseWhoAreThereInTime) {
  TestScenario scenario = plain("bsp");
  scenario.run.timeouts.start = seconds(5);
  scenario.cuts = {{.from = worker_node({3}), .to = kCoordinator, .end = std::chrono::hours(48)}};
  const SimResult result = run_well(scenario);
  ASSERT_FALSE(result.stats.failures.empty());
  EXPECT_EQ(result.stats.failures[0].node, worker_node({3}));
  EXPECT_EQ(result.stats.failures[0].cause, core::FailureCause::Late);
  EXPECT_EQ(steps_of(result, 3), 0U);
}

TEST(Start, NamesTheServerThatIsMissing) {
  TestScenario scenario = plain("bsp");
  scenario.may_fail = true;
  scenario.cuts = {{.from = server_node(1), .to = kCoordinator, .end = std::chrono::hours(48)}};
  const SimResult result = run(scenario);
  EXPECT_EQ(result.failure, "");
  EXPECT_EQ(result.exit_code, 4);
  EXPECT_THAT(result.why, HasSubstr("server 1"));
}

// Whoever gives the first parameters may die while it does, at any moment.
TEST(Start, SurvivesTheDeathOfTheInitialiser) {
  for (std::int64_t at = 0; at < 40; ++at) {
    TestScenario scenario = plain("bsp");
    scenario.network.latency = milliseconds(2);
    scenario.faults = {{.kind = Kind::Kill, .node = worker_node({0}), .at = milliseconds(at)}};
    const SimResult result = run_well(scenario);
    EXPECT_LT(result.ended, seconds(20)) << at << " ms";
  }
}

// ---- one message lost ----

// Every type, its first, second, ... message each in a run of its own: nothing hangs, nothing is
// applied twice, and bsp trains the same parameters if nobody had to leave for it.
class LostMessage : public ::testing::TestWithParam<std::uint32_t> {};
INSTANTIATE_TEST_SUITE_P(Sim, LostMessage, ::testing::Range(1U, protocol::kTypes + 1));

TEST_P(LostMessage, IsMadeGood) {
  for (const char* policy : {"bsp", "elastic_bsp:6", "ssp:2"}) {
    TestScenario scenario = plain(policy);
    scenario.run.workers = 3;
    scenario.run.samples = 120;
    scenario.run.evaluation.enabled = true;
    scenario.run.evaluation.every_samples = 40;
    const SimResult calm = run_well(scenario);
    for (std::uint64_t nth = 0; nth < 8; ++nth) {
      scenario.losses = {{GetParam(), nth}};
      const SimResult result = run_well(scenario);
      EXPECT_LT(result.ended, seconds(60)) << policy << ", " << nth;
      EXPECT_TRUE(result.stats.failures.empty());
      if (scenario.policy == "bsp") {
        EXPECT_EQ(result.stats.model.sha256, calm.stats.model.sha256) << nth;
      }
      ASSERT_FALSE(result.stats.evaluations.empty());
      EXPECT_EQ(result.stats.evaluations.back().version, result.stats.version);
      if (result.lost_messages == 0) break;  // The run has no further message of this type.
    }
  }
}

// ---- every sample counts the same ----

// BSP on any number of workers is one process with the global batch: short last batches
// and deaths that are repaired included.
TEST(EverySample, BspOnManyWorkersIsOneProcessWithTheGlobalBatch) {
  for (const char* const optimizer : {"sgd", "adamw"}) {
    const auto trained = [&](std::uint32_t workers, std::uint64_t batch_size,
                             std::uint64_t samples) {
      TestScenario scenario;
      scenario.run.optimizer.name = optimizer;
      if (scenario.run.optimizer.name == "sgd") scenario.run.optimizer.momentum = 0.9;
      scenario.run.optimizer.weight_decay = 0.01;
      scenario.run.workers = workers;
      scenario.run.batch_size = batch_size;
      scenario.run.samples = samples;
      return run_well(scenario).parameters;
    };
    const auto expect_same = [](const std::vector<float>& a, const std::vector<float>& b,
                                double tolerance) {
      ASSERT_EQ(a.size(), b.size());
      for (std::size_t i = 0; i < a.size(); ++i)
        ASSERT_NEAR(a[i], b[i], tolerance * std::abs(b[i]));
    };
    expect_same(trained(2, 32, 33), trained(1, 33, 33), 1e-6);  // 32 and 1
    expect_same(trained(2, 32, 673), trained(1, 64, 673), 1e-5);
    expect_same(trained(3, 48, 1000), trained(1, 144, 1000), 1e-5);
  }
}

TEST(EverySample, ADeathThatIsRepairedChangesNoBit) {
  TestScenario scenario = plain("bsp");
  scenario.run.samples = 4000;
  scenario.run.optimizer.momentum = 0.9;
  const std::vector<float> undisturbed = run_well(scenario).parameters;
  for (std::uint32_t w = 0; w < 4; ++w) {
    for (const Step step : {3U, 60U, 150U}) {
      scenario.faults.push_back({.kind = Kind::Kill,
                                 .node = worker_node({w}),
                                 .step = step + 10 * w,
                                 .restart_after = milliseconds(700 * (w + 1))});
    }
  }
  const SimResult disturbed = run_well(scenario);
  EXPECT_EQ(disturbed.stats.failures.size(), 12U);
  EXPECT_EQ(disturbed.parameters, undisturbed);
}

// A step of one worker with two servers: push, held, decide and parameters of each, lease and
// progress.
TEST(Messages, AStepWithTwoServersTakesTen) {
  TestScenario scenario = plain("bsp");
  scenario.run.workers = 1;
  scenario.run.samples = 4;
  const auto messages = [&](std::uint64_t steps) {
    scenario.run.samples = 4 * steps;
    SimOptions options;
    options.keep_log = true;
    std::size_t count = 0;
    for (const std::string& line : run(scenario, options).log) {
      const bool is_message = line.find("<- ") != std::string::npos;
      const bool is_liveness = line.ends_with(" Ping") || line.ends_with(" Pong");
      count += is_message && !is_liveness ? 1 : 0;
    }
    return count;
  };
  EXPECT_EQ(messages(8) - messages(3), 5U * 10U);
}

}  // namespace faults_test
}  // namespace paceline::sim
