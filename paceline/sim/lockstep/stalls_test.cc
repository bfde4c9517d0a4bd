#include <gmock/gmock.h>

#include "tests/sim/checked_run.h"
#include "tests/sim/draw.h"
#include "tests/sim/lockstep/setup.h"

namespace paceline::sim::lockstep {
namespace stalls_test {

using std::chrono::milliseconds;
using std::chrono::seconds;

// Equal workers make 240 synchronous steps in two epochs. A batch takes 240 ms alone.
lockstep::Setup equal(std::uint32_t workers) {
  lockstep::Setup setup{
      .run = {.workers = workers, .forces_sharing = true},
      .program = {.global_batch = 24, .steps = 240, .epoch_steps = 120, .counts = false}};
  setup.cluster.speeds.assign(workers, {.step = milliseconds(240)});
  return setup;
}

lockstep::Setup frozen(lockstep::Setup setup, std::uint32_t worker, Duration length,
                       Time at = milliseconds(4010)) {
  setup.cluster.faults.push_back(
      {.kind = Fault::Kind::Pause, .node = worker_node({worker}), .at = at, .length = length});
  return setup;
}

// Each worker has its own host, and a vector has 400 kB.
lockstep::Setup on_hosts(std::uint32_t workers, std::uint64_t bytes_per_second) {
  lockstep::Setup setup = equal(workers);
  setup.run.workers = 1;
  setup.program.padding = 100'000;
  setup.program.steps = 120;
  setup.cluster.hosts.assign(workers, {.link = LinkOptions{milliseconds(1), bytes_per_second}});
  return setup;
}

Outcome run_exactly(const lockstep::Setup& setup) {
  Outcome outcome = run(setup);
  EXPECT_EQ(outcome.failure, "");
  EXPECT_TRUE(outcome.stats.lockstep->differences.empty());
  EXPECT_TRUE(outcome.stats.alerts.empty());
  EXPECT_TRUE(outcome.stats.failures.empty());
  return outcome;
}

double longest_step_on_first_host(const Outcome& outcome, Time after) {
  Duration longest{};
  for (const auto& [site, at] : outcome.steps_ended) {
    if (site == 0 && at > after) longest = std::max(longest, at - std::exchange(after, at));
  }
  return to_seconds(longest);
}

TEST(Stalls, KeepEveryInvariant) {
  std::size_t stalls = 0;
  for (std::uint64_t seed = 1; seed <= 70; ++seed) {
    const Outcome outcome = run(draw_rough(seed));
    EXPECT_EQ(outcome.failure, "") << "again: paceline-swarm --rough --verbose --seed " << seed;
    if (outcome.stats.lockstep) stalls += outcome.stats.lockstep->stalls.size();
  }
  EXPECT_GT(stalls, 20U);
}

TEST(Stalls, AFrozenWorkerCostsOnlyItsOwnWork) {
  const double calm = run_exactly(equal(3)).seconds;
  const Outcome outcome = run_exactly(frozen(equal(3), 1, seconds(18)));
  EXPECT_LT(outcome.seconds, calm + 18.0 / 3 + 0.4);
  ASSERT_EQ(outcome.stats.lockstep->stalls.size(), 1U);
  const core::Stall& stall = outcome.stats.lockstep->stalls[0];
  EXPECT_EQ(stall.worker, WorkerId{1});
  EXPECT_THAT(stall.substitutes, ::testing::ElementsAre(WorkerId{0}, WorkerId{2}));
  EXPECT_NEAR(to_seconds(stall.away.value()), 18, 0.2);
  EXPECT_EQ(outcome.stats.workers[1].late.copies, 1U);
  EXPECT_EQ(outcome.shares[1], 8U);
}

TEST(Stalls, KeepTheirRealLengthIfTheCoordinatorFreezesToo) {
  lockstep::Setup setup = frozen(equal(3), 1, seconds(18));
  setup.cluster.faults.push_back(
      {.kind = Fault::Kind::Pause, .node = kCoordinator, .at = seconds(8), .length = seconds(5)});
  EXPECT_NEAR(to_seconds(run_exactly(setup).stats.workers[1].late.away), 18, 0.2);
}

TEST(Stalls, TheRunWaitsForTheMainWorker) {
  const Outcome outcome = run_exactly(frozen(equal(3), 0, seconds(14)));
  EXPECT_EQ(outcome.steps[0], 240U);
  EXPECT_TRUE(outcome.stats.lockstep->stalls.empty());
}

TEST(Stalls, ALoopThatMayCountRepeatsNoStepAndLaterStepsTrainTheMissingSamples) {
  lockstep::Setup setup = frozen(equal(3), 1, seconds(5));
  setup.program.may_count = setup.program.counts = true;
  const Outcome outcome = run(setup);
  EXPECT_EQ(outcome.failure, "");
  EXPECT_EQ(outcome.steps[0], 240U);
  EXPECT_EQ(outcome.stats.lockstep->stalls.size(), 1U);
  EXPECT_EQ(outcome.stats.samples.applied, 240U);
  EXPECT_THAT(outcome.stats.lockstep->differences,
              ::testing::ElementsAre(::testing::Field(&core::Difference::kind, "incomplete_step")));
}

TEST(Stalls, AStepThatIsLongForEverybodyIsNone) {
  lockstep::Setup setup = equal(3);
  for (std::size_t w = 0; w < 3; ++w) {
    setup.cluster.speeds[w].slow = {{w == 1 ? 150.0 : 100.0, seconds(4), seconds(5)}};
  }
  EXPECT_TRUE(run_exactly(setup).stats.lockstep->stalls.empty());
}

TEST(Stalls, AWorkerThatHasBecomeSlowGetsASmallerPart) {
  lockstep::Setup setup = equal(3);
  setup.cluster.speeds[1].slow = {{5, seconds(4), seconds(1000)}};
  const Outcome outcome = run_exactly(setup);
  EXPECT_LE(outcome.stats.lockstep->stalls.size(), 2U);
  EXPECT_EQ(outcome.shares[1], 2U);
}

TEST(Stalls, ASlowLinkMakesTheRunWaitLonger) {
  const auto stalls = [](std::uint64_t bytes_per_second) {
    const lockstep::Setup setup =
        frozen(on_hosts(2, bytes_per_second), 1, milliseconds(900), seconds(10));
    return run_exactly(setup).stats.lockstep->stalls.size();
  };
  EXPECT_EQ(stalls(1'000'000'000), 1U);
  EXPECT_EQ(stalls(1'000'000), 0U);
}

// One worker exchanges only for the journal, and four have aggregators.
TEST(Stalls, AMachineJoinsWhileTheOthersTrain) {
  for (const std::uint32_t workers : {2U, 5U}) {
    lockstep::Setup setup = on_hosts(workers, 25'000'000);
    setup.cluster.speeds.assign(workers, {.step = milliseconds(240) * workers});
    setup.cluster.hosts.back() = {.joins = seconds(5),
                                  .link = LinkOptions{milliseconds(1), 5'000'000}};
    const Outcome outcome = run_exactly(setup);
    EXPECT_GT(outcome.stats.workers.back().late.replayed_steps, 0U);
    EXPECT_EQ(outcome.stats.workers.back().late.copies, 1U);
    EXPECT_GT(outcome.shares.back(), 0U);
  }
}

TEST(Stalls, AFrozenHostHoldsUpNobodyWithItsAggregator) {
  for (const int offset : {0, 15, 30, 45, 60, 75}) {
    lockstep::Setup setup = on_hosts(4, 25'000'000);
    setup.cluster.host_faults = {
        {HostFault::Kind::Pause, 2, milliseconds(5000 + offset), seconds(4)}};
    EXPECT_LT(longest_step_on_first_host(run_exactly(setup), seconds(4)), 2) << offset;
  }
}

TEST(Collectives, TheRunReturnsToThemAfterStallsHangsAndFailures) {
  lockstep::Setup setup = equal(3);
  setup.run.transport = core::Transport::Collective;
  EXPECT_EQ(run_exactly(setup).stats.lockstep->collective_exchanges, 240U);
  const Outcome stalled = run_exactly(frozen(setup, 1, seconds(2)));
  EXPECT_EQ(stalled.stats.lockstep->repeated_steps, 1U);
  EXPECT_GT(stalled.stats.lockstep->collective_exchanges, 200U);
  setup.collective_faults = {1, 100};
  setup.program.steps = 1200;   // Each failure doubles the pause.
  setup.program.exchanges = 2;  // The second one forbids an abort.
  const Outcome faulty = run_exactly(setup);
  EXPECT_EQ(faulty.stats.lockstep->repeated_steps, 0U);
  EXPECT_GT(faulty.stats.lockstep->collective_exchanges, 100U);
  EXPECT_LT(faulty.stats.lockstep->collective_exchanges, 2400U);
}

// The run has the default planner.
lockstep::Setup forming_in(Duration forming) {
  lockstep::Setup setup = equal(3);
  setup.run.forces_sharing = false;
  setup.run.transport = core::Transport::Collective;
  setup.group_forming = forming;
  return setup;
}

TEST(Collectives, TheRunTrainsWhileAGroupFormsOrFailsTo) {
  const double at_once = run_exactly(forming_in({})).seconds;
  const Outcome slow = run_exactly(forming_in(seconds(4)));
  EXPECT_LT(slow.seconds, at_once + 0.5);
  EXPECT_GT(slow.stats.lockstep->collective_exchanges, 150U);
  lockstep::Setup never = forming_in(seconds(1000));
  EXPECT_LT(run_exactly(never).seconds, at_once + 0.5);
  never.run.forces_sharing = true;  // Then the run waits for its first group.
  const Outcome forced = run_exactly(never);
  EXPECT_NEAR(forced.seconds, at_once + 30, 2);
  EXPECT_EQ(forced.stats.lockstep->collective_exchanges, 0U);
}

TEST(Collectives, OnlyALongStallCostsANewGroup) {
  lockstep::Setup setup = forming_in(seconds(4));
  for (const int at : {3010, 9010, 13010})  // The group still forms during the first stall.
    setup = frozen(setup, 1, milliseconds(800), milliseconds(at));
  const Outcome brief = run_exactly(setup);
  EXPECT_EQ(brief.groups, 1U);
  EXPECT_EQ(brief.stats.lockstep->stalls.size(), 1U);
  const Outcome longer = run_exactly(frozen(forming_in(seconds(4)), 1, seconds(6), seconds(9)));
  EXPECT_EQ(longer.stats.lockstep->stalls.size(), 1U);
  EXPECT_EQ(longer.groups, 2U) << "the other two workers need no group of their own";
}

}  // namespace stalls_test
}  // namespace paceline::sim::lockstep
