#include <cstdlib>
#include <set>

#include "tests/sim/draw.h"
#include "tests/sim/lockstep/setup.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/testing.h"

// The checkers verify all invariants in each of these runs, so a test says only what else must
// happen.
namespace paceline::sim {
namespace hosts_test {

using namespace testing;
using ::testing::ElementsAre;
using ::testing::IsEmpty;

// The first seeds of `paceline-swarm --reboots`.
TEST(Hosts, NeverGoBackInSilenceWhenTheyReboot) {
  std::uint64_t have_gone_back = 0;
  for (std::uint64_t seed = 1; seed <= 24; ++seed) {
    SCOPED_TRACE(::testing::Message() << "paceline-swarm --reboots --seed " << seed);
    const SimResult result =
        seed % 4 == 0 ? run(draw_reboots(seed)) : SimResult(run(lockstep::draw_reboots(seed)));
    EXPECT_EQ(result.failure, "");
    have_gone_back += result.stats.samples.again.all() > 1;
  }
  EXPECT_GT(have_gone_back, 0U);
}

// The only machine with a worker is away for longer than Timeouts::workers, and starts slowly.
TEST(Hosts, ARunWithoutWorkersWaitsForAMachineThatReboots) {
  for (const bool comes_in_time : {true, false}) {
    const auto add_reboot = [&](TestScenario& cluster, core::Timeouts& timeouts) {
      cluster.hosts = {{.workers = 0}, {}, {.reboot_of = 1}};
      cluster.agent.trusts_all = false;
      cluster.speeds = {{.step = seconds(1)}};
      cluster.start_at = {seconds(30)};
      cluster.host_faults = {{HostFault::Kind::Reboot, 1, seconds(45), seconds(50)}};
      cluster.may_fail = !comes_in_time;
      timeouts.rejoin = seconds(comes_in_time ? 40 : 25);
    };
    lockstep::Setup setup{.run = {.workers = 0}, .program = {.steps = 30}};
    add_reboot(setup.cluster, setup.run.timeouts);
    TestScenario scenario;
    scenario.run.samples = 30 * scenario.run.batch_size;
    scenario.run.workers = 1;
    add_reboot(scenario, scenario.run.timeouts);
    for (const SimResult& result : {SimResult(run(setup)), run(scenario)}) {
      EXPECT_EQ(result.failure, "");
      EXPECT_EQ(result.exit_code == 0, comes_in_time) << result.why;
      EXPECT_EQ(result.why.find("cluster.rejoin_timeout") == std::string::npos, comes_in_time);
    }
  }
}

// The leader has no worker, so the only machine that trains also has the servers.
TEST(Hosts, ALeaderWithoutWorkersKeepsTheModelOfAMasterThatLeaves) {
  for (const bool is_stopped : {false, true}) {
    TestScenario scenario;
    scenario.hosts = {{.workers = 0}, {}, {.joins = seconds(40)}};
    scenario.speeds = {{.step = seconds(1)}};
    scenario.run.samples = 30;
    scenario.run.optimizer.name = "adam";
    scenario.run.timeouts.rejoin = seconds(60);
    scenario.host_faults = {{HostFault::Kind::Leave, 1, seconds(10), {}, true}};
    if (is_stopped)
      scenario.faults = {{.kind = Fault::Kind::Stop, .node = kCoordinator, .at = seconds(20)}};
    scenario.may_fail = is_stopped;
    core::SavedProgress saved;
    const auto on_save = [&](const core::Save& save) { saved = save.checkpoint.saved_progress(); };
    const SimResult result = run(scenario, {.saved = on_save});
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.exit_code, is_stopped ? 130 : 0) << result.why;
    EXPECT_GE(saved.optimizer, is_stopped ? 8U : 30U);
    EXPECT_EQ(result.stats.now < seconds(21), is_stopped);
    EXPECT_THAT(result.stats.pushes.differences, IsEmpty());
  }
}

// The test loss is lowest at the third evaluation.
class Overfitting final : public core::Evaluation {
 public:
  std::uint64_t parameter_count() const override { return TestScenario{}.parameter_count; }
  Result<core::EvaluationResult> evaluate(std::span<const float>) override {
    return core::EvaluationResult{.loss = 1 + std::abs(++count_ - 3)};
  }

 private:
  int count_ = 0;
};

// A leader without the best model would save a worse one. The seeds elect different leaders.
TEST(Hosts, ANewLeaderHasTheBestModel) {
  for (std::uint64_t seed = 1; seed <= 6; ++seed) {
    TestScenario scenario;
    scenario.seed = seed;
    scenario.hosts = {{}, {}, {}, {}, {}};
    scenario.speeds = {{.step = seconds(1)}};
    scenario.run.samples = 200 * scenario.run.batch_size;
    scenario.run.optimizer.name = "adam";
    scenario.run.evaluation = {
        .enabled = true, .every_samples = 10 * scenario.run.batch_size, .patience = 100};
    scenario.host_faults = {{HostFault::Kind::SwitchOff, 0, seconds(20)}};
    Overfitting evaluation;
    std::vector<double> losses;
    const auto on_save = [&](const core::Save& save) {
      if (save.when == core::Save::When::Best) losses.push_back(*save.checkpoint.evaluation->loss);
    };
    const SimResult result = run(scenario, {.evaluation = &evaluation, .saved = on_save});
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.exit_code, 0) << result.why;
    EXPECT_THAT(losses, ElementsAre(3, 2, 1));
    EXPECT_THAT(result.stats.model.optimizer_problem, ::testing::HasSubstr("optimizer state"));
  }
}

// The first seeds of `paceline-swarm --hosts`.
TEST(Hosts, KeepEveryInvariantUnderFaults) {
  std::uint64_t complete = 0;
  for (std::uint64_t seed = 1; seed <= 100; ++seed) {
    SCOPED_TRACE(::testing::Message() << "paceline-swarm --hosts --seed " << seed << " --verbose");
    if (seed % 2 == 0) {
      const lockstep::Outcome outcome = run(lockstep::draw_hosts(seed));
      EXPECT_EQ(outcome.failure, "");
      complete += outcome.exit_code == 0;
    } else {
      const SimResult result = run(draw_hosts(seed));
      EXPECT_EQ(result.failure, "");
      complete += result.exit_code == 0;
    }
  }
  EXPECT_GT(complete, 93U);
}

// The first seeds of `paceline-swarm --freezes`.
TEST(Hosts, ThatFreezeStopNoStepOfACode) {
  for (std::uint64_t seed = 1; seed <= 6; ++seed) run_well(draw_freezes(seed));
}

// Each host has one worker. Together they make a step in about half a second.
lockstep::Setup script_on(std::uint32_t hosts, std::uint64_t steps) {
  lockstep::Setup setup{.run = {.forces_sharing = true},
                        .program = {.global_batch = hosts, .steps = steps, .epoch_steps = 50}};
  setup.cluster.hosts.resize(hosts);
  setup.cluster.speeds.assign(hosts, {.step = hosts * milliseconds(500)});
  setup.cluster.agent.minority_timeout = seconds(150);
  return setup;
}

TestScenario model_on(std::uint32_t hosts) {
  TestScenario scenario = plain("bsp");
  scenario.hosts.resize(scenario.run.workers = hosts);
  scenario.run.samples = 80 * hosts * scenario.run.batch_size;
  scenario.speeds = {{.step = milliseconds(500)}};
  scenario.agent.minority_timeout = seconds(150);
  scenario.run.timeouts.server = scenario.agent.server_timeout + seconds(10);
  return scenario;
}

lockstep::Outcome complete(const lockstep::Setup& setup) {
  lockstep::Outcome outcome = run(setup);
  EXPECT_EQ(outcome.failure, "");
  EXPECT_EQ(outcome.exit_code, 0) << outcome.why;
  return outcome;
}

// Returns the hosts that have made a step between these times, in seconds.
std::set<Site> training(const lockstep::Outcome& outcome, int from, int to) {
  std::set<Site> sites;
  for (const auto& [site, at] : outcome.steps_ended) {
    if (seconds(from) < at && at < seconds(to)) sites.insert(site);
  }
  return sites;
}

TEST(ThreeHosts, MakeTheNextStepWithinEightSecondsWhenTheFirstIsSwitchedOff) {
  for (std::uint64_t seed = 1; seed <= 10; ++seed) {
    lockstep::Setup setup = script_on(3, 60);
    setup.cluster.seed = seed;
    setup.cluster.host_faults = {{.site = 0, .at = seconds(10)}};
    const lockstep::Outcome outcome = complete(setup);
    EXPECT_THAT(training(outcome, 11, 12), IsEmpty());
    EXPECT_THAT(training(outcome, 12, 18), ElementsAre(1, 2)) << "seed " << seed;
  }
}

TEST(ThreeHosts, ApplyTheNextUpdateWithinEightSecondsWhenTheFirstIsSwitchedOff) {
  for (std::uint64_t seed = 1; seed <= 10; ++seed) {
    TestScenario scenario = model_on(3);
    scenario.seed = seed;
    if (seed % 2 == 0) run_as_script(scenario, {.epochs = 2});
    scenario.host_faults = {{.site = 0, .at = seconds(10)}};
    Version before = 0;
    Time next = Time::max();
    const Tap tap = [&](Time now, const auto&, const auto&, const core::RunStats& stats) {
      if (now <= seconds(10)) before = stats.version;
      if (stats.version > before) next = std::min(next, now);
      EXPECT_TRUE(!stats.training || stats.version == 0 || stats.version + 1 >= before);
    };
    const SimResult result = run(scenario, {.tap = tap});
    EXPECT_EQ(result.failure, "");
    EXPECT_GT(next, seconds(12));
    EXPECT_LT(next, seconds(18)) << "seed " << seed;
  }
}

TEST(FiveHosts, GetNoMoreShardsThanALowRankCodeHasTensors) {
  TestScenario scenario = model_on(5);
  scenario.agent.server_hosts = scenario.agent.min_machines = scenario.run.quorum.machines = 5;
  scenario.run.code = "lowrank(frc:s=1)";
  scenario.run.samples = 64;
  scenario.tensors = {{4, 3}, {3, 4}};
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.server_silence.size(), 2U);
  EXPECT_THAT(result.stats.failures, IsEmpty());
}

// Each side once has three of the five hosts.
TEST(FiveHosts, TrainOnOneSideWhenAHostChangesSidesInACut) {
  for (const std::vector<Site>& three : {std::vector<Site>{0, 1, 2}, {4, 3, 2}}) {
    lockstep::Setup setup = script_on(5, 200);
    partition(setup.cluster, three, seconds(10), seconds(60));
    partition(setup.cluster, {three[0], three[1]}, seconds(60), seconds(120));
    const lockstep::Outcome outcome = complete(setup);
    EXPECT_EQ(training(outcome, 12, 60), std::set(three.begin(), three.end()));
    EXPECT_EQ(training(outcome, 62, 120), (std::set{three[0], three[1]}));
    EXPECT_EQ(training(outcome, 120, 1000).size(), 5U);

    TestScenario scenario = model_on(5);
    scenario.run.samples *= 2;
    scenario.host_cuts = setup.cluster.host_cuts;
    EXPECT_GT(run_well(scenario).stats.last_applied, seconds(70));
  }
}

// Hosts 1 and 3 hold partition 1. Hosts 4 and 5 are the same machines after a power failure.
TestScenario two_groups() {
  TestScenario scenario = model_on(4);
  scenario.run.code = "frc:s=1";
  scenario.run.optimizer.name = "adam";
  scenario.run.data_partitions = 2;
  scenario.partition_sizes = {40, 40};
  scenario.dataset_size = 80;
  scenario.run.quorum = {.machines = 4, .timeout = seconds(60)};
  scenario.agent.min_machines = 4;
  scenario.agent.join_timeout = seconds(60);
  for (Site site = 0; site < 4; ++site) scenario.hosts[site].partitions = {site % 2};
  return scenario;
}

HostFault power_failure(Site site) {
  return {.site = site, .at = seconds(10), .is_ruthless = true};
}

TEST(FourHosts, AdmitTheLostHalfAgainIfTheLeaderIsLeft) {
  TestScenario scenario = two_groups();
  const std::vector<float> undisturbed = run_well(scenario).parameters;
  scenario.host_faults = {power_failure(1), power_failure(3)};
  for (int host = 0; host < 2; ++host)
    scenario.hosts.push_back({.joins = seconds(50), .partitions = {1}});
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.exit_code, 0) << result.why;
  EXPECT_EQ(result.parameters, undisturbed);
}

// The checker demands the optimizer's state from a master that gives up.
TEST(FourHosts, GiveUpWithoutAMajorityAtTheDeadlineForAPartition) {
  for (const std::vector<Site>& lost : {std::vector<Site>{1, 2, 3}, {0, 2}}) {
    TestScenario scenario = two_groups();
    scenario.run.servers = 2;
    for (const Site site : lost) scenario.host_faults.push_back(power_failure(site));
    scenario.limit = seconds(10 + 60 + 20);
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.exit_code, 4);
    EXPECT_THAT(result.why, ::testing::HasSubstr("cannot reach a majority"));
  }
}

// Host 1 is twice as fast, so it has trained more when the two meet.
TEST(TwoHosts, BothGoOnAloneAndTheBetterOneStays) {
  lockstep::Setup setup = script_on(2, 300);
  setup.cluster.speeds[1].step = milliseconds(400);
  partition(setup.cluster, {0}, seconds(10), seconds(80));
  const lockstep::Outcome outcome = complete(setup);
  EXPECT_TRUE(outcome.is_forked);
  EXPECT_THAT(training(outcome, 40, 80), ElementsAre(0, 1));
  EXPECT_LT(outcome.steps[1], 305U);
  EXPECT_LT(outcome.steps[0], 250U);
}

TEST(TwoHosts, OnlyTheFirstGoesOnIfTheRunSaysSo) {
  lockstep::Setup setup = script_on(2, 150);
  setup.cluster.agent.both_go_on = false;
  partition(setup.cluster, {0}, seconds(10), seconds(80));
  const lockstep::Outcome outcome = complete(setup);
  EXPECT_THAT(training(outcome, 12, 80), ElementsAre(0));
  EXPECT_THAT(training(outcome, 80, 1000), ElementsAre(0, 1));
}

TEST(TwoHosts, TheSecondSurvivesTheFirstOnlyIfBothMayGoOn) {
  for (const bool both_go_on : {true, false}) {
    TestScenario scenario = model_on(2);
    scenario.agent.both_go_on = both_go_on;
    scenario.host_faults = {{.site = 0, .at = seconds(10), .is_ruthless = true}};
    const SimResult result = run(scenario);
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(result.exit_code, both_go_on ? 0 : 4) << result.why;
  }
}

}  // namespace hosts_test
}  // namespace paceline::sim
