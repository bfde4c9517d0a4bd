#include <gmock/gmock.h>

#include "paceline/sim/lockstep/run.h"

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
    setup.run.quorum.machines = hosts;
    const auto watch = [&](Time now, const core::Input&, const core::Outputs& outputs,
                           const core::RunStats&) {
      for (const core::Output& output : outputs) {
        const auto* send = std::get_if<core::Send>(&output);
        if (send == nullptr) continue;
        if (const auto* round = std::get_if<protocol::Assign>(&send->message)) rounds[now] = *round;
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

  lockstep::Setup setup{.program = {.units = 64,
                                    .steps = 200,
                                    .counts = false,
                                    .padding = kFloats,
                                    .multiple = 1,
                                    .sets_seed = true}};
  std::map<Time, protocol::Assign> rounds;
  double probing = 0;  // seconds
};

TEST_F(Planning, ExactStepsGiveWayToMergesWhileTheLinkIsSlow) {
  train(0.02, {10, seconds(10), seconds(50)});
  EXPECT_EQ(at(10).mode, Mode::Exact);
  EXPECT_NE(at(40).encoding.compression, Compression::Float32);
  EXPECT_EQ(at(70).encoding.compression, Compression::Float32);
}

TEST_F(Planning, TheBitsFollowTheLinkDownAndBack) {
  EXPECT_LT(train(2, {10, seconds(10), seconds(50)}).seconds, 125);
  EXPECT_LT(at(45).encoding.bits, at(10).encoding.bits / 3);
  EXPECT_EQ(at(45).route.workers, 2U);
  EXPECT_NEAR(at(100).encoding.bits, at(10).encoding.bits, 0.2);
}

TEST_F(Planning, AMachineSitsOutWhileItsLinkIsSlow) {
  setup.run.is_exact = true;
  EXPECT_GT(train(0.08, {10, seconds(12), seconds(50)}).steps[1], 140U);
  EXPECT_EQ(at(35).mode, Mode::Alone);
  EXPECT_EQ(at(100).route.workers, 2U);
}

TEST_F(Planning, ProbesCostLittleWhileAMachineSitsOut) {
  setup.run.is_exact = true;
  EXPECT_LT(train(4).seconds, 203);
  EXPECT_LT(probing, 0.06 * 200);
}

TEST_F(Planning, OneBadMomentDoesNotCostTheExactness) {
  setup.program.steps = 60;
  for (const SlowPhase moment :
       {SlowPhase{50, {}, milliseconds(700)}, SlowPhase{10, seconds(10), seconds(15)}}) {
    const Outcome outcome = train(0.02, moment);
    EXPECT_TRUE(outcome.saved->is_exact);
    EXPECT_EQ(outcome.steps[1], moment.factor == 50 ? 57U : 60U)
        << "a slow link gets an audit apart";
  }
}

TEST_F(Planning, SixteenHostsHaveTheirFullPartsRightAfterTheAudit) {
  setup.program.steps = 6;
  setup.program.names_last_step = false;
  const Outcome outcome = train(0.1, {}, 16);
  EXPECT_EQ(outcome.steps[15], 3U);
  EXPECT_LT(outcome.seconds, 3.6);
}

TEST_F(Planning, TheTrainerOfAShortAuditKeepsItsFullPart) {
  setup.program.steps = 5;
  setup.program.rehearses = true;
  train(0.001);
  EXPECT_EQ(std::next(rounds.begin())->second.parts.at(0).range.count, 32U);
}

TEST_F(Planning, AScriptThatCompilesGetsThreeSizesAtMost) {
  setup.program.steps = 80;
  setup.program.resize = seconds(3);
  setup.cluster.speeds = {{.step = seconds(1)}, {.step = seconds(2)}};
  EXPECT_THAT(train(0.001).stats.split->reason, ::testing::HasSubstr("new share took 3.0 s"));
  std::set<std::uint64_t> sizes;
  for (const auto& [time, round] : rounds) {
    if (!round.parts.empty()) sizes.insert(round.parts[0].range.count);
  }
  EXPECT_LE(sizes.size(), 3U);
}

}  // namespace paceline::sim::lockstep::plan_test
