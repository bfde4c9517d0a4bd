#include <cmath>

#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "tests/sim/checked_run.h"
#include "tests/sim/draw.h"
#include "tests/sim/lockstep/fleet.h"

namespace paceline::sim::lockstep {
namespace lockstep_test {

using protocol::Mode;
using std::chrono::seconds;

constexpr double kBatch = 0.16;  // seconds at speed 1

// The script makes 300 steps of 32 samples in three epochs.
lockstep::Setup with_slowdowns(const std::vector<double>& slowdowns) {
  lockstep::Setup setup{.program = {.steps = 300, .epoch_steps = 100, .counts = false}};
  setup.run.workers = static_cast<std::uint32_t>(slowdowns.size());
  for (const double each : slowdowns) {
    setup.cluster.speeds.push_back({.step = from_seconds(kBatch * each), .jitter = 0.03});
  }
  setup.cluster.network.latency = std::chrono::microseconds(50);
  return setup;
}

// Expects that the run keeps its invariants, and reports about its true speed-up.
Outcome run_well(const lockstep::Setup& setup, double min_speedup) {
  Outcome outcome = run(setup);
  EXPECT_EQ(outcome.failure, "");
  const double speedup = static_cast<double>(setup.program.steps) * kBatch / outcome.seconds;
  EXPECT_GE(speedup, min_speedup) << outcome.stats.lockstep->reason;
  const double claimed = outcome.stats.lockstep->times.alone / outcome.seconds;
  EXPECT_LT(claimed, 1.05 * speedup);
  EXPECT_GT(claimed, (0.95 - setup.cluster.speeds[0].jitter / 2) * speedup);
  return outcome;
}

// The first seeds of `paceline-swarm --lockstep`. CI runs thousands.
TEST(Lockstep, KeepsEveryInvariantUnderFaults) {
  std::uint64_t complete = 0;
  for (std::uint64_t seed = 1; seed <= 200; ++seed) {
    const Outcome outcome = run(draw_setup(seed));
    EXPECT_EQ(outcome.failure, "")
        << "again: paceline-swarm --lockstep --seed " << seed << " --verbose";
    complete += outcome.exit_code == 0;
  }
  EXPECT_GT(complete, 160U);
}

// The first seeds of `paceline-swarm --fleets` that are short.
TEST(Lockstep, IsHardlySlowerThanItsMainWorkerOnAnyFleet) {
  for (std::uint64_t seed = 1; seed <= 60; ++seed) {
    const lockstep::Setup fleet = draw_fleet(seed);
    if (fleet.program.steps > 50) continue;
    EXPECT_EQ(FleetCheck().run(fleet).failure, "")
        << "again: paceline-swarm --fleets --seed " << seed;
  }
}

TEST(Lockstep, EndsAtTheStepAtWhichTheMainScriptStops) {
  for (const auto& [slowdown, merges] : {std::pair(1.0, false), {1.0, true}, {60.0, false}}) {
    for (const std::uint64_t stop : {150U, 200U}) {
      lockstep::Setup setup = with_slowdowns({slowdown, 1});
      setup.run.merges = merges;
      setup.run.merge_steps = 4;
      setup.run.forces_sharing = !merges && slowdown == 1;
      setup.program.validation = seconds(20);
      setup.program.validates_every = 30;
      setup.program.main_stops_at = stop;
      const Outcome outcome = run(setup, {.keep_log = true});
      ASSERT_EQ(outcome.failure, "");
      EXPECT_EQ(outcome.saved->step, stop) << slowdown << " " << merges;
      const bool advises = std::ranges::any_of(outcome.log, [](const std::string& line) {
        return line.find("worker 1 the first one") != std::string::npos;
      });
      EXPECT_EQ(advises, slowdown > 1);
    }
  }
}

TEST(Lockstep, KeepsAllWorkersAndItsStatisticsInASecondPhase) {
  for (const bool is_new_training : {false, true}) {
    lockstep::Setup setup = with_slowdowns({1, 2});
    setup.second_phase = {1, is_new_training};
    const Outcome outcome = run_well(setup, 1.3);
    EXPECT_EQ(outcome.stats.samples.applied, 300U);
    EXPECT_EQ(outcome.steps, std::vector<std::uint64_t>(2, 300));
  }
}

TEST(Lockstep, ReachesNearlyTheSumOfUnequalSpeedsWithExactSteps) {
  for (const auto& [slowdowns, possible] : {std::pair(std::vector<double>{1, 1, 1, 3}, 10.0 / 3),
                                            {{1, 3}, 4.0 / 3},
                                            {{3, 1}, 4.0 / 3}}) {
    const Outcome outcome = run_well(with_slowdowns(slowdowns), 0.9 * possible);
    EXPECT_TRUE(outcome.saved->is_exact);
    EXPECT_EQ(outcome.steps, std::vector<std::uint64_t>(slowdowns.size(), 300));
  }
}

TEST(Lockstep, KeepsExactStepsAndTellsTheTruthWhenStepsAreNoisy) {
  lockstep::Setup setup = with_slowdowns({1, 1, 1, 1});
  for (Speed& speed : setup.cluster.speeds) speed.jitter = 0.2;
  EXPECT_TRUE(run_well(setup, 3).saved->is_exact);
}

TEST(Lockstep, LosesLittleToAMachineThatDoesNotHelp) {
  EXPECT_EQ(run_well(with_slowdowns({1, 50}), 0.95).stats.lockstep->mode, Mode::Alone);
  EXPECT_EQ(run(with_slowdowns({1, 120})).steps[1], 2U) << "two steps measure a worker";

  lockstep::Setup far = with_slowdowns({1, 1});
  far.run.workers = 1;
  far.program.padding = 250'000;
  far.cluster.hosts = {{}, {.link = LinkOptions{std::chrono::milliseconds(10), 12'500}}};
  EXPECT_EQ(run_well(far, 0.95).stats.lockstep->mode, Mode::Alone);
}

TEST(Lockstep, AMachineAcrossALongLinkDoesNotDelayTheFirstSteps) {
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.run.workers = 1;
  setup.run.quorum.grace = std::chrono::seconds(15);
  setup.program.padding = 250'000;
  setup.program.can_add_dry_runs = true;
  const auto third_step = [&](std::vector<HostSpec> hosts) {
    setup.cluster.hosts = std::move(hosts);
    return to_seconds(run(setup).steps_ended.at(2).second);
  };
  const HostSpec far{.link = LinkOptions{std::chrono::milliseconds(100), 12'500'000}};
  EXPECT_NEAR(third_step({{}, far}), third_step({{}}), 0.1);
}

TEST(Lockstep, AuditsAtTheStartAfterTenStepsNearTheEndAndRarelyBetween) {
  for (const bool can_add_dry_runs : {false, true}) {
    lockstep::Setup setup = with_slowdowns({1, 1, 3});
    setup.program = {.steps = 130, .multiple = 4, .can_add_dry_runs = can_add_dry_runs};
    const Outcome outcome = run(setup);
    EXPECT_EQ(outcome.failure, "");
    EXPECT_EQ(outcome.steps, std::vector<std::uint64_t>(3, 130)) << "no loop misses a step";
    EXPECT_EQ(outcome.stats.lockstep->audits.passed, 3U);
  }
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.program = {.steps = 2500, .counts = false};
  const double without = run(setup).seconds;
  setup.program.multiple = 1;
  const Outcome outcome = run(setup);
  EXPECT_GT(outcome.stats.lockstep->audits.passed, 5U);
  EXPECT_LT(outcome.seconds, 1.01 * without);
}

TEST(Lockstep, AFailedAuditKeepsStepsWholeAndNamesTheSuspectOnes) {
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.program = {.steps = 130, .multiple = 1, .parts_differ_from = 5};
  const core::LockstepStats late = *run(setup).stats.lockstep;
  EXPECT_EQ(late.mode, Mode::Alone);
  ASSERT_EQ(late.differences.size(), 1U);
  EXPECT_TRUE(late.differences[0].text.ends_with("Steps 4 to 13 are in doubt"));

  setup.program.parts_differ_from = 100;
  setup.program.epoch_steps = 26;
  for (const bool is_end_known : {true, false}) {
    setup.program.names_last_step = is_end_known;
    EXPECT_NE(core::to_string(*core::assess(run(setup).stats).verdict), "same");
  }

  setup.program.parts_differ_from = 0;
  const core::LockstepStats early = *run(setup).stats.lockstep;
  EXPECT_EQ(early.mode, Mode::Alone);
  EXPECT_TRUE(early.differences.empty());
}

TEST(Lockstep, RoundingFailsNoAuditAndHidesNoFault) {
  for (const bool is_framework : {false, true}) {
    lockstep::Setup setup = with_slowdowns({1, 1, 2});
    setup.program = {.steps = 130, .multiple = 1, .rounding = 0.02F};
    setup.program.can_add_dry_runs = is_framework;
    const core::RunStats stats = run(setup).stats;
    EXPECT_EQ(core::to_string(*core::assess(stats).verdict), "similar");
    EXPECT_GE(stats.lockstep->audits.passed, 2U);
    EXPECT_GT(stats.lockstep->audits.tolerance, 0.02);

    setup.program.parts_differ_from = 0;
    EXPECT_EQ(run(setup).stats.lockstep->mode, Mode::Alone);
  }
}

TEST(Lockstep, NobodyAuditsABatchThatFitsNoWorker) {
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.program = {.steps = 20, .multiple = 1};
  setup.capacities = {20};
  const core::RunStats stats = run(setup).stats;
  EXPECT_EQ(core::to_string(*core::assess(stats).verdict), "unchecked");
  EXPECT_EQ(stats.lockstep->speedup, std::nullopt);
}

TEST(Lockstep, AnAuditWaitsForNoVerySlowWorker) {
  lockstep::Setup setup = with_slowdowns({1, 50});
  setup.program.multiple = 1;
  EXPECT_LT(run(setup).seconds, 1.03 * 300 * kBatch);
}

TEST(Lockstep, AWorkerJoinsAlthoughOneRoundCoversAnEpoch) {
  lockstep::Setup setup = with_slowdowns({0.1, 0.1});
  setup.program = {.steps = 600, .epoch_steps = 6, .counts = false};
  setup.run.workers = 1;
  setup.run.forces_sharing = true;
  setup.cluster.hosts = {{}, {.link = LinkOptions{std::chrono::milliseconds(1), 125'000'000}}};
  const Outcome outcome = run(setup);
  EXPECT_EQ(outcome.failure, "");
  EXPECT_GT(outcome.steps[1], 300U);
}

bool says(const Outcome& outcome, std::string_view text) {
  return std::ranges::any_of(
      outcome.log, [&](const std::string& line) { return line.find(text) != std::string::npos; });
}

TEST(Lockstep, ASlowMainWorkerGetsTheSmallestPartOfEachStepAndTheRunNamesAFasterWay) {
  for (const double slowdown : {20.0, 100.0}) {
    lockstep::Setup setup = with_slowdowns({slowdown, 1});
    setup.program.multiple = 1;
    setup.run.workers = 1;
    setup.cluster.hosts.resize(2);
    const Outcome outcome = run(setup, {.keep_log = true});
    EXPECT_EQ(outcome.failure, "");
    EXPECT_EQ(outcome.steps[0], 300U);
    EXPECT_TRUE(outcome.shares[0] == 1 || outcome.shares[0] == 2) << outcome.shares[0];
    EXPECT_EQ(says(outcome, "or add -np 0"), slowdown == 100);
  }
}

TEST(Lockstep, AMainWorkerWithoutTheMemoryForAWholeBatchRunsEachStepWithoutAPart) {
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.program.min_part = 17;
  setup.capacities = {17, 32};
  setup.run.workers = 1;
  setup.cluster.hosts.resize(2);
  setup.cluster.agent.trusts_all = false;
  const Outcome outcome = run(setup, {.keep_log = true});
  EXPECT_EQ(outcome.failure, "");
  EXPECT_EQ(outcome.steps[0], 300U);
  EXPECT_TRUE(says(outcome, "they decide the weights"));
}

TEST(Lockstep, AFirstMachineWithoutWorkersAwaitsAnotherUntilItsDeadline) {
  for (const int timeout : {30, 10}) {
    lockstep::Setup setup = with_slowdowns({1, 1});
    setup.run.workers = 0;
    setup.run.timeouts.start = seconds(5);
    setup.run.quorum.timeout = seconds(timeout);
    setup.cluster.hosts = {{.workers = 0}, {.joins = seconds(20)}, {.joins = seconds(20)}};
    setup.cluster.agent.trusts_all = false;
    const Outcome outcome = run(setup);
    EXPECT_EQ(outcome.saved && outcome.saved->step == 300, timeout > 20) << outcome.failure;
  }
}

// Invariant 12 says that no corrupt weights are saved. This test says who is named and removed.
TEST(Lockstep, NamesAWorkerThatComputesGarbageAndRemovesItIfItGoesOn) {
  for (const bool merges : {false, true}) {
    for (const std::uint32_t bad : {0U, 1U}) {
      for (const bool is_after_exchange : {false, true}) {
        for (const std::uint64_t steps : {1U, 1000U}) {
          SCOPED_TRACE(cat(merges, " ", bad, " ", is_after_exchange, " ", steps));
          lockstep::Setup setup = with_slowdowns({1, 1});
          setup.program.steps = 100;
          setup.run.merges = merges;
          setup.run.merge_steps = 4;
          setup.run.forces_sharing = !merges;
          setup.program.garbage = {bad, 20, steps, bad == 0 ? 1e5F : std::nanf(""),
                                   is_after_exchange};
          const Outcome outcome = run(setup);
          EXPECT_EQ(outcome.failure, "");
          ASSERT_EQ(outcome.stats.alerts.size(), steps == 1 ? 1U : 3U);
          EXPECT_EQ(outcome.stats.alerts.back().worker.value, bad);
          EXPECT_EQ(outcome.stats.failures.size(), steps > 1 && bad > 0 ? 1U : 0U);
          EXPECT_EQ(outcome.steps[bad] >= 40, steps == 1 || bad == 0);
        }
      }
    }
  }
}

TEST(Lockstep, ALossSpikeOnOneWorkerBlamesNobody) {
  for (const float spike : {300.0F, 1e6F}) {
    lockstep::Setup setup = with_slowdowns({1, 1, 3});
    setup.program.spike_every = 1001;
    setup.program.spike = spike;
    const Outcome outcome = run(setup);
    EXPECT_EQ(outcome.failure, "");
    EXPECT_TRUE(outcome.stats.alerts.empty());
    EXPECT_TRUE(outcome.stats.lockstep->differences.empty());
  }
}

TEST(Lockstep, RestartsAWorkerThatHangsAndTrainsNothingTwice) {
  for (const auto& [workers, hung] : {std::pair(1U, 0U), {3U, 0U}, {3U, 1U}}) {
    lockstep::Setup setup = with_slowdowns(std::vector<double>(workers, 1));
    setup.program.hang = {.worker = hung, .step = 37};
    setup.program.steps = setup.program.epoch_steps = 900;
    const Outcome outcome = run(setup);
    EXPECT_EQ(outcome.failure, "");
    ASSERT_EQ(outcome.stats.alerts.size(), 1U);
    EXPECT_EQ(outcome.stats.alerts[0].worker.value, hung);
    ASSERT_EQ(outcome.stats.failures.size(), 1U);
    EXPECT_EQ(outcome.stats.failures[0].cause, core::FailureCause::Hang);
    EXPECT_EQ(outcome.stats.samples.again.worker, 0U);
    EXPECT_LT(outcome.seconds, 900 * kBatch / workers + (hung == 0 ? 35.0 : 35.0 / workers) + 3);
    EXPECT_GT(outcome.steps[hung], 200U);
    EXPECT_LE(outcome.steps[hung], 901U);
  }
}

TEST(Lockstep, PaysForFewSizesIfEachOneIsCompiled) {
  lockstep::Setup setup = with_slowdowns({1, 2});
  setup.program.global_batch = 128;
  for (Speed& speed : setup.cluster.speeds) speed.jitter = 0.15;
  const double free = run(setup).seconds;
  setup.program.resize = seconds(1);
  EXPECT_LT(run(setup).seconds, free + 7);
}

TEST(Lockstep, CountsValidationStallsAndDeathsInItsSpeedup) {
  lockstep::Setup setup = with_slowdowns({1, 1, 1});
  setup.program.multiple = 1;
  setup.program.validation = seconds(4);
  setup.cluster.speeds[1].stalls = {seconds(3), seconds(2)};
  setup.cluster.faults = {{.node = worker_node({2}), .at = seconds(3)},
                          {.node = kCoordinator, .at = seconds(15)}};
  const Outcome outcome = run(setup);
  EXPECT_NEAR(outcome.stats.lockstep->speedup.value() * outcome.seconds, 300 * kBatch + 2 * 4, 3);
}

TEST(Lockstep, TrainsAloneIfTheMeasuredSpeedupStaysBelowOne) {
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.program.steps = 900;
  setup.run.takes_over = false;
  setup.cluster.speeds[1].stalls = {seconds(1), seconds(3)};
  const Outcome outcome = run_well(setup, 0.85);  // Together they would reach 0.5.
  EXPECT_NE(outcome.stats.lockstep->reason.find("a shared step took"), std::string::npos)
      << outcome.stats.lockstep->reason;
}

// A validation inside the main script's loop looks like such a stall.
TEST(Lockstep, PausesThatOneWorkerWouldHaveTooDoNotEndTheSharing) {
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.program.steps = 900;
  setup.run.takes_over = false;
  setup.cluster.speeds[0].stalls = {seconds(1), seconds(3)};
  EXPECT_EQ(run(setup).stats.lockstep->reason.find("2 workers split each batch"), 0U);
}

TEST(Lockstep, SharesFollowTheSpeeds) {
  lockstep::Setup setup = with_slowdowns({1, 1});
  setup.cluster.speeds[1].slow = {{.factor = 3, .from = seconds(5), .until = seconds(1000)}};
  EXPECT_NEAR(static_cast<double>(run_well(setup, 1.3).shares[0]), 24, 1);

  setup.program.steps = 900;
  setup.cluster.speeds[1].slow = {{.factor = 50, .from = seconds(5), .until = seconds(20)}};
  EXPECT_NEAR(static_cast<double>(run_well(setup, 1.2).shares[0]), 16, 1);
}

}  // namespace lockstep_test
}  // namespace paceline::sim::lockstep
