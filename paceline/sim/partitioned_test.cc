#include "tests/sim/testing.h"

// The checkers verify that no worker gets a sample that it lacks, and that each sample counts once.
namespace paceline::sim {
namespace partitioned_test {

using namespace testing;
using ::testing::Contains;
using ::testing::HasSubstr;
using ::testing::Not;

// Each pair of hosts holds two of six partitions. A step takes 0.5 s, and the run has 80.
TestScenario six_hosts() {
  TestScenario scenario = plain("bsp");
  scenario.partition_sizes = {30, 5, 20, 20, 1, 24};
  scenario.run.data_partitions = 6;
  scenario.run.code = "frc:s=1";
  scenario.run.samples = 80 * 6 * scenario.run.batch_size;
  scenario.run.workers = scenario.run.quorum.machines = scenario.agent.min_machines = 6;
  scenario.run.quorum.timeout = scenario.agent.join_timeout = seconds(60);
  scenario.speeds = {{.step = milliseconds(250)}};
  for (std::uint32_t host = 0; host < 6; ++host)
    scenario.hosts.push_back({.partitions = {host / 2 * 2, host / 2 * 2 + 1}});
  return scenario;
}

void expect_weights_of_one_machine(const SimResult& result) {
  TestScenario alone = six_hosts();
  alone.run.code = "frc:s=0";
  alone.run.workers = alone.run.quorum.machines = alone.agent.min_machines = 1;
  alone.hosts = {{.partitions = {0, 1, 2, 3, 4, 5}}};
  EXPECT_EQ(result.failure, "");
  EXPECT_EQ(result.exit_code, 0) << result.why;
  EXPECT_THAT(result.parameters,
              ::testing::Pointwise(::testing::FloatNear(1e-5F), run_well(alone).parameters));
}

// A run with its warnings, and the times of its checkpoints.
struct Watched {
  explicit Watched(const TestScenario& scenario) {
    const Tap tap = [&](Time now, const auto&, const core::Outputs& outputs, const auto&) {
      for (const core::Output& output : outputs) {
        if (std::holds_alternative<core::Save>(output)) saves.push_back(now);
        const auto* log = std::get_if<core::Log>(&output);
        if (log != nullptr && log->level == core::Level::Warning) warnings.push_back(log->text);
      }
    };
    result = run(scenario, {.tap = tap});
  }
  std::vector<std::string> warnings;
  std::vector<Time> saves;
  SimResult result;
};

TEST(PartitionedData, NoStepWaitsForOneHostOfEachGroup) {
  TestScenario scenario = six_hosts();
  scenario.host_faults = {{HostFault::Kind::Pause, 1, seconds(5), seconds(8)},
                          {HostFault::Kind::SwitchOff, 2, seconds(6)},
                          {HostFault::Kind::Pause, 4, seconds(20), seconds(3)},
                          {HostFault::Kind::Pause, 5, seconds(25), seconds(3)}};
  scenario.longest_step = milliseconds(1200);
  const Watched watched(scenario);
  expect_weights_of_one_machine(watched.result);
  EXPECT_EQ(watched.result.parameters, run_well(six_hosts()).parameters);
  EXPECT_THAT(watched.warnings, Contains(HasSubstr("only one host is left with partitions 2, 3")));
}

TEST(PartitionedData, BspGoesOnWithTheOtherHolder) {
  TestScenario scenario = six_hosts();
  scenario.run.code = "frc:s=0";
  scenario.host_faults = {{HostFault::Kind::SwitchOff, 2, seconds(6)}};
  expect_weights_of_one_machine(run(scenario));
}

TEST(PartitionedData, TheStatisticsSayWhoHoldsAndWhoComputesEachPartition) {
  TestScenario scenario = six_hosts();
  scenario.run.code = "frc:s=0";
  const core::RunStats stats = run_well(scenario).stats;
  EXPECT_EQ(stats.batches_per_step, 6U);
  ASSERT_EQ(stats.partitions.size(), 6U);
  const core::PartitionStats& third = stats.partitions[2];
  const core::PartitionStats& fourth = stats.partitions[3];
  EXPECT_EQ(third.name, "2");
  EXPECT_THAT(third.holders, ::testing::UnorderedElementsAre(WorkerId{2}, WorkerId{3}));
  EXPECT_THAT(third.computed_by, ::testing::ElementsAre(third.holders.at(0)));
  EXPECT_THAT(fourth.computed_by, ::testing::ElementsAre(third.holders.at(1)));
}

TEST(PartitionedData, AWorkersShareOfTheSamplesIsThatOfItsPartitions) {
  TestScenario scenario = six_hosts();
  scenario.partition_sizes = {30, 20, 20, 5, 1, 24};
  const core::RunStats stats = run_well(scenario).stats;
  const std::uint64_t first_group =
      stats.workers[0].applied.samples + stats.workers[1].applied.samples;
  EXPECT_NEAR(static_cast<double>(first_group) / static_cast<double>(stats.samples.applied), 0.5,
              0.02);
}

TEST(PartitionedData, AGroupSpansHostsThatHaveSeveralWorkers) {
  TestScenario scenario = six_hosts();
  for (HostSpec& host : scenario.hosts) host.workers = 2;
  scenario.run.workers = 12;
  scenario.hosts[0].partitions = {0, 1, 2, 3, 4, 5};
  scenario.host_faults = {{HostFault::Kind::Pause, 1, seconds(5), seconds(8)}};
  scenario.longest_step = milliseconds(1200);
  expect_weights_of_one_machine(run(scenario));
}

TEST(PartitionedData, OutlivesItsMasterAndANewCoordinatorSeesNoFalseLoss) {
  TestScenario scenario = six_hosts();
  scenario.faults = {{.node = kCoordinator, .at = seconds(5)}};
  scenario.host_faults = {{HostFault::Kind::SwitchOff, 0, seconds(15)}};
  const Watched watched(scenario);
  expect_weights_of_one_machine(watched.result);
  EXPECT_THAT(watched.warnings, Not(Contains(HasSubstr("no host"))));
  EXPECT_THAT(watched.warnings, Not(Contains(HasSubstr("2, 3"))));
}

TEST(PartitionedData, SavesAndWaitsUntilAHostBringsTheLostPartitions) {
  TestScenario scenario = six_hosts();
  scenario.host_faults = {{HostFault::Kind::SwitchOff, 2, seconds(6)},
                          {HostFault::Kind::SwitchOff, 3, seconds(7)}};
  scenario.hosts.push_back({.joins = seconds(40), .partitions = {2, 4}});
  const Watched failed(scenario);
  EXPECT_EQ(failed.result.failure, "");
  EXPECT_THAT(failed.result.why, HasSubstr("no host has brought partition 3 within"));
  EXPECT_LT(failed.result.stats.version, 20U);
  ASSERT_FALSE(failed.saves.empty());
  EXPECT_LT(failed.saves.front(), seconds(40));

  scenario.hosts.push_back({.joins = seconds(50), .partitions = {3}});
  const Watched saved(scenario);
  expect_weights_of_one_machine(saved.result);
  EXPECT_THAT(saved.warnings, Contains(HasSubstr("no host of the run holds partitions 2, 3")));
}

// A partition takes `steps[i]` milliseconds on host i, and each host holds all twelve.
TestScenario shared_disk(const std::string& code, const std::vector<int>& steps,
                         std::uint64_t updates) {
  TestScenario scenario = six_hosts();
  scenario.partition_sizes.assign(12, 10);
  scenario.dataset_size = 120;
  scenario.run.data_partitions = 12;
  scenario.run.code = code;
  scenario.run.servers = 1;
  scenario.run.samples = updates * 12 * scenario.run.batch_size;
  scenario.run.workers = scenario.run.quorum.machines = scenario.agent.min_machines =
      static_cast<std::uint32_t>(steps.size());
  scenario.speeds.clear();
  scenario.hosts.clear();
  for (const int step : steps) {
    scenario.speeds.push_back({.step = milliseconds(step)});
    scenario.hosts.push_back({.joins = milliseconds(200) * std::ssize(scenario.hosts),
                              .partitions = {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11}});
  }
  return scenario;
}

TEST(PartitionedData, FastHostsDoMoreAfterAFewSteps) {
  for (TestScenario scenario :
       {shared_disk("frc:s=0", {10, 10, 40}, 48), shared_disk("frc:s=1", {10, 40, 10, 40}, 48),
        shared_disk("frc:s=1", {10, 10, 40, 40}, 48)}) {
    scenario.balance = {milliseconds(62), 1};
    run_well(scenario);
  }
}

TEST(PartitionedData, AnIdleHostGetsPartitionsWhenItHasRecovered) {
  TestScenario scenario = shared_disk("frc:s=0", {40, 40, 40}, 1800);
  scenario.speeds[2].slow = {{6.5, seconds(30), seconds(100)}};
  scenario.balance = {milliseconds(162), 3};  // Its trial may need a correction.
  run_well(scenario);
}

TEST(PartitionedData, ALossLeavesTheToleranceIfTheCopiesAllowIt) {
  TestScenario scenario = shared_disk("frc:s=1", {100, 100, 100, 100, 100, 100}, 100);
  scenario.agent.lost_after = scenario.run.timeouts.silence = seconds(6);
  scenario.longest_step = milliseconds(1500);
  for (Site frozen = 2; frozen < 6; ++frozen) {
    scenario.host_faults = {{HostFault::Kind::SwitchOff, 1, seconds(5)},
                            {HostFault::Kind::Pause, frozen, seconds(25), seconds(4)}};
    run_well(scenario);
  }
}

TEST(PartitionedData, NeitherJitterNorShortStallsChangeTheGroups) {
  TestScenario scenario = shared_disk("frc:s=0", {100, 100, 100}, 300);
  for (Speed& speed : scenario.speeds) speed.jitter = 0.2;
  for (int at = 30; at < 130; at += 25)
    scenario.speeds[static_cast<std::size_t>(at % 3)].slow.push_back(
        {3, seconds(at), seconds(at + 6)});
  EXPECT_EQ(run_well(scenario).regroupings, 0U);
}

// Host 0 has the second copy of partitions 2 and 3, but its own group needs it.
TEST(PartitionedData, SaysThatItHasLostItsTolerance) {
  TestScenario scenario = six_hosts();
  scenario.hosts[0].partitions = {0, 1, 2, 3};
  scenario.host_faults = {{HostFault::Kind::SwitchOff, 2, seconds(6)}};
  EXPECT_THAT(Watched(scenario).warnings,
              Contains(HasSubstr("Fewer have partitions 2, 3")).Times(1));
}

TEST(PartitionedData, NamesASlowHostWithPrivateDataOnce) {
  TestScenario scenario = shared_disk("frc:s=0", {100, 400, 100}, 40);
  const auto waits = HasSubstr("each step waits for");
  EXPECT_THAT(Watched(scenario).warnings, Not(Contains(waits)));
  scenario.hosts[0].partitions = {0, 1, 2, 3};
  scenario.hosts[1].partitions = {4, 5, 6, 7};
  scenario.hosts[2].partitions = {8, 9, 10, 11};
  EXPECT_THAT(Watched(scenario).warnings,
              Contains(::testing::AllOf(waits, HasSubstr("for worker 1"),
                                        HasSubstr("partitions 4, 5, 6, 7")))
                  .Times(1));
}

TEST(PartitionedData, AnotherMethodRefusesAHostWithoutAllPartitions) {
  TestScenario scenario = six_hosts();
  scenario.run.code.clear();
  scenario.policy = "asp";
  scenario.run.quorum.machines = scenario.agent.min_machines = 1;
  scenario.hosts = {{.partitions = {0, 1, 2, 3, 4, 5}}, {.partitions = {0, 1}}};
  scenario.agent.restarts = 1;
  const Watched watched(scenario);
  EXPECT_EQ(watched.result.failure, "");
  EXPECT_EQ(watched.result.exit_code, 0);
  EXPECT_THAT(watched.warnings, Contains(HasSubstr("needs all partitions on each host")));
}

}  // namespace partitioned_test
}  // namespace paceline::sim
