#include <gmock/gmock.h>

#include "tests/sim/checked_run.h"
#include "tests/sim/lockstep/setup.h"

namespace paceline::sim::lockstep::plan_test {

using protocol::Mode;
using std::chrono::milliseconds;
using std::chrono::seconds;

// Each worker has a host. A step takes 1 s alone.
struct Planning : ::testing::Test {
  static constexpr std::uint64_t kFloats = 20'000;

  // The model takes `transfer` seconds to send.
  Outcome train(double transfer, SlowPhase slow = {}, std::uint32_t hosts = 2) {
    const auto rate = static_cast<std::uint64_t>(4 * kFloats / transfer);
    setup.cluster.speeds.resize(hosts, {.step = seconds(1), .jitter = 0.02});
    setup.cluster.hosts.assign(hosts, {.link = LinkOptions{milliseconds(1), rate, 0, 0, slow}});
    setup.run.quorum.machines = hosts - (joins > Time{} ? 1 : 0);
    setup.cluster.hosts.back().joins = joins;
    const auto watch = [&](Time now, const core::Input&, const core::Outputs& outputs,
                           const core::RunStats&) {
      for (const core::Output& output : outputs) {
        const auto* send = std::get_if<core::Send>(&output);
        if (send == nullptr) continue;
        if (const auto* round = std::get_if<protocol::Assign>(&send->message)) {
          rounds[now] = *round;
          if (send->to.index > 0 && !round->parts.empty())
            first_shared = std::min(first_shared, round->step + 1);
        }
        if (std::holds_alternative<protocol::Chunk>(send->message))
          transferred += size_of(send->payload);
        if (std::holds_alternative<protocol::Probe>(send->message))
          probing += 2 * static_cast<double>(size_of(send->payload)) / static_cast<double>(rate);
      }
    };
    Outcome outcome = run(setup, {.tap = watch});
    EXPECT_EQ(outcome.failure, "");
    return outcome;
  }
  const protocol::Assign& at(int second) const {
    return std::prev(rounds.upper_bound(seconds(second)))->second;
  }

  lockstep::Setup setup{.run = {.compression = Compression::Sparse},  // Only merges use it.
                        .program = {.global_batch = 64,
                                    .steps = 200,
                                    .counts = false,
                                    .padding = kFloats,
                                    .multiple = 1,
                                    .sets_seed = true}};
  std::map<Time, protocol::Assign> rounds;
  Time joins{};                             // of the last host
  std::size_t transferred = 0;              // Bytes of replicas that workers have got.
  std::uint64_t first_shared = UINT64_MAX;  // counted from 1
  double probing = 0;                       // seconds
};

TEST_F(Planning, ARunOnASlowLinkStaysExactAndNamesMergesWhichAreFaster) {
  setup.program.can_add_dry_runs = true;
  joins = seconds(2);
  const Outcome exact = train(4);
  EXPECT_TRUE(exact.saved->is_exact);
  EXPECT_THAT(exact.stats.lockstep->reason, ::testing::HasSubstr("--merge"));
  setup.run.merges = true;
  EXPECT_LT(1.2 * train(4).seconds, exact.seconds);
}

TEST_F(Planning, TheBitsFollowTheLinkDownAndBack) {
  setup.run.merges = true;
  EXPECT_LT(train(2, {10, seconds(15), seconds(55)}).seconds, 128);
  EXPECT_LT(at(45).encoding.bits, at(10).encoding.bits / 3);
  EXPECT_EQ(at(45).route.workers, 2U);
  EXPECT_NEAR(at(100).encoding.bits, at(10).encoding.bits, 0.2);
}

TEST_F(Planning, AMachineIsIdleWhileItsLinkIsSlow) {
  EXPECT_GT(train(0.08, {10, seconds(12), seconds(50)}).steps[1], 140U);
  EXPECT_EQ(at(45).mode, Mode::Alone) << "after a last audit of the shared steps";
  EXPECT_EQ(at(100).route.workers, 2U);
}

TEST_F(Planning, ProbesCostLittleWhileAMachineIsIdle) {
  EXPECT_LT(train(4).seconds, 203);
  EXPECT_LT(probing, 0.06 * 200);
}

TEST_F(Planning, OneBadMomentCostsFewSharedSteps) {
  setup.program.steps = 60;
  for (const SlowPhase moment :
       {SlowPhase{50, {}, milliseconds(700)}, SlowPhase{10, seconds(10), seconds(15)}}) {
    const Outcome outcome = train(0.02, moment);
    EXPECT_EQ(outcome.steps[1], moment.factor == 50 ? 57U : 60U)
        << "a slow link gets a background audit";
  }
}

TEST_F(Planning, SixteenHostsWaitForOnlyOneWholeBatch) {
  setup.program.steps = setup.program.epoch_steps = 300;
  const Outcome outcome = train(0.005, {}, 16);
  EXPECT_EQ(outcome.steps[15], 300U);
  EXPECT_GE(outcome.stats.lockstep->audits.passed, 3U);
  EXPECT_EQ(outcome.stats.lockstep->audits.warning, "");
  std::vector<std::size_t> slow_steps;
  for (std::size_t step = 1; step < 100; ++step) {
    if (outcome.reached[step + 1] - outcome.reached[step] > milliseconds(400))
      slow_steps.push_back(step);
  }
  EXPECT_THAT(slow_steps, ::testing::IsEmpty());
  EXPECT_LT(outcome.reached[300] - outcome.reached[290], seconds(1)) << "with the last audit";
}

// Four equal hosts. In each period, a host is three times slower with a probability of 1/4.
struct Load : Planning {
  // Returns the run's time over that of equal shares.
  double relative_time(Duration period) {
    setup.program.steps = setup.program.epoch_steps = 600;
    setup.program.global_batch = 24;
    setup.cluster.speeds.assign(4, {.step = milliseconds(300), .jitter = 0.02});
    Rng rng(1);
    for (Speed& speed : setup.cluster.speeds) {
      for (Time from{}; from < seconds(150); from += period) {
        if (rng.chance(1, 4)) speed.slow.push_back({3, from, from + period});
      }
    }
    const double planned = train(0.002, {}, 4).seconds;
    const lockstep::Setup defaults = setup;
    setup.run.forces_sharing = true;
    setup.run.takes_over = false;
    setup.run.choose = [](const auto&, auto, const auto&) {
      return paceline::lockstep::Plan{.mode = Mode::Synchronous,
                                      .shares = {{{0}, 6}, {{1}, 6}, {{2}, 6}, {{3}, 6}},
                                      .step_seconds = 0.1};
    };
    const double equal = train(0.002, {}, 4).seconds;
    setup = defaults;
    return planned / equal;
  }
};

TEST_F(Load, SharesFollowLastingChangesAndNotNoise) {
  EXPECT_LT(relative_time(milliseconds(300)), 1.03);
  EXPECT_LT(relative_time(seconds(3)), 0.8);
}

TEST_F(Planning, AScriptThatCompilesGetsThreeSizesAtMost) {
  setup.program.steps = 80;
  setup.program.resize = seconds(3);
  setup.cluster.speeds = {{.step = seconds(1)}, {.step = seconds(2)}};
  EXPECT_THAT(train(0.001).stats.lockstep->reason, ::testing::HasSubstr("new share took 3.0 s"));
  std::set<std::uint64_t> sizes;
  for (const auto& [time, round] : rounds) {
    if (!round.parts.empty()) sizes.insert(round.parts[0].range.count);
  }
  EXPECT_LE(sizes.size(), 3U);
}

// A script's own loop trains on a host, and on one that is three times slower. Each worker
// validates after each epoch, and the run does not know which epoch is the last one.
struct Epochs : Planning {
  Epochs() {
    setup.program.names_last_step = false;
    setup.program.effort = {.audit_pass = 2, .dummy = 2};
    setup.cluster.speeds = {{.step = seconds(1)}, {.step = seconds(3)}};
  }
  // Returns the run's time over that of the main worker alone. A validation takes that many steps.
  double relative_time(std::uint64_t epochs, std::uint64_t steps, double validation) {
    setup.program.steps = epochs * steps;
    setup.program.epoch_steps = steps;
    setup.program.effort.evaluation = validation;
    outcome = train(0.02, {}, static_cast<std::uint32_t>(setup.cluster.speeds.size()));
    return outcome.seconds /
           (static_cast<double>(epochs * steps) + static_cast<double>(epochs - 1) * validation);
  }

  Outcome outcome;
};

TEST_F(Epochs, AuditsDoNotTakeTheGainOfASlowWorker) {
  joins = seconds(2);
  EXPECT_LT(relative_time(30, 5, 0), 0.9);
  EXPECT_LT(relative_time(10, 15, 1), 1.01);
  EXPECT_LT(relative_time(3, 200, 1), 0.82) << "long epochs need few audits";
}

TEST_F(Epochs, ASlowFirstStepDoesNotKeepAWorkerOutOfShortEpochs) {
  setup.program.global_batch = 3;
  setup.program.has_single_samples = true;
  setup.program.effort = {.cold = 7, .dummy = 1};
  setup.cluster.speeds[1].step = seconds(2);
  EXPECT_LT(relative_time(15, 10, 0), 0.86) << "including the slow first step";
  EXPECT_GT(outcome.steps[1], 125U);
}

TEST_F(Epochs, ARunThatWaitsForASlowValidationDoesSoOnlyOnce) {
  setup.run.takes_over = false;
  EXPECT_LT(relative_time(6, 100, 20), 1.04);
  EXPECT_LT(outcome.steps[1], 120U);
  setup.run.takes_over = true;
  EXPECT_LT(relative_time(6, 100, 20), 0.92) << "a takeover avoids the wait";
}

TEST_F(Epochs, OnlyTheWorkerThatValidatesSlowlyIsIdle) {
  setup.run.takes_over = false;
  setup.cluster.speeds = {{.step = seconds(1)}, {.step = seconds(1)}, {.step = seconds(3)}};
  EXPECT_LT(relative_time(6, 100, 20), 0.66);
  EXPECT_GT(outcome.steps[1], 590U);
}

TEST_F(Epochs, EqualWorkersShareShortEpochsAlsoDuringALoadPeak) {
  setup.cluster.speeds[1] = {.step = seconds(1), .slow = {{2.5, seconds(23), seconds(29)}}};
  EXPECT_LT(relative_time(10, 15, 1), 0.75);
  EXPECT_GT(outcome.steps[1], 140U);
}

// A framework makes steps of 4 s.
struct Joining : Planning {
  Joining() {
    setup.program.steps = setup.program.epoch_steps = 40;
    setup.program.can_add_dry_runs = true;
    setup.cluster.speeds.assign(2, {.step = seconds(4), .jitter = 0.02});
  }
  static double longest_step(const Outcome& outcome, Time since) {
    Duration longest{};
    for (const auto& [site, ended] : outcome.steps_ended) {
      if (site == 0 && ended > since)
        longest = std::max(longest, ended - std::exchange(since, ended));
    }
    return to_seconds(longest);
  }
};

TEST_F(Joining, EqualMachinesShareByTheThirdStepWithoutAStateTransfer) {
  for (const auto& [transfer, mode] : {std::pair(0.3, Mode::Synchronous), {3.0, Mode::Local}}) {
    first_shared = UINT64_MAX;
    setup.run.merges = mode == Mode::Local;
    EXPECT_EQ(train(transfer).stats.lockstep->mode, mode);
    EXPECT_EQ(first_shared, mode == Mode::Synchronous ? 3U : 2U)
        << "a background audit takes one step";
    EXPECT_LT(transferred, 1000U);
  }
}

TEST_F(Joining, ANewcomerThatCompilesIsNotLateAndStopsNobody) {
  setup.program.steps = setup.program.epoch_steps = 120;
  setup.program.resize = seconds(40);
  setup.program.static_sizes = 1;
  joins = seconds(70);
  for (const double transfer : {0.3, 3.0, 30.0}) {
    setup.run.merges = transfer > 1;
    const Outcome outcome = train(transfer);
    EXPECT_THAT(outcome.stats.lockstep->stalls, ::testing::IsEmpty());
    EXPECT_LT(longest_step(outcome, joins), 8) << transfer;
    EXPECT_GT(outcome.steps[1], 80U) << transfer;
  }
}

TEST_F(Joining, AnAuditorMayCompileForAsLongAsTheReferenceWorkerDid) {
  setup.program.resize = seconds(90);
  setup.program.static_sizes = 1;
  EXPECT_THAT(train(0.1).stats.lockstep->stalls, ::testing::IsEmpty());
}

}  // namespace paceline::sim::lockstep::plan_test
