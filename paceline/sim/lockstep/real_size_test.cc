#include <algorithm>
#include <cstdint>

#include <gtest/gtest.h>

#include "tests/sim/checked_run.h"
#include "tests/sim/lockstep/setup.h"

namespace paceline::sim::lockstep::real_size_test {

// Two hosts train 124 million weights under autocast. A step takes 1.6 s alone.
struct RealSize : ::testing::Test {
  static constexpr double kStep = 1.6;

  Outcome train(double gigabits) {
    const LinkOptions link{std::chrono::microseconds(100),
                           static_cast<std::uint64_t>(gigabits * 1e9 / 8)};
    setup.cluster.payload_scale = 124e6 / static_cast<double>(setup.program.padding);
    setup.cluster.speeds.assign(2, {.step = from_seconds(kStep), .jitter = 0.02});
    setup.cluster.hosts.assign(2, {.link = link});
    setup.run.quorum.machines = 2;
    const auto watch = [&](Time, const core::Input&, const core::Outputs& outputs,
                           const core::RunStats&) {
      for (const core::Output& output : outputs) {
        const auto* const send = std::get_if<core::Send>(&output);
        if (send != nullptr && std::holds_alternative<protocol::Chunk>(send->message))
          copied += size_of(send->payload);
      }
    };
    Outcome outcome = run(setup, {.tap = watch});
    EXPECT_EQ(outcome.failure, "");
    return outcome;
  }
  double gain_of(const Outcome& outcome) const {
    return kStep * static_cast<double>(setup.program.steps) / outcome.seconds;
  }
  static bool is_rounded(const Outcome& outcome) {
    const auto& differences = outcome.stats.lockstep->differences;
    return std::ranges::count(differences, "bfloat16", &core::Difference::kind) > 0;
  }

  lockstep::Setup setup{.program = {.global_batch = 96,
                                    .steps = 100,
                                    .counts = false,
                                    .padding = 20'000,
                                    .multiple = 1,
                                    .sets_seed = true,
                                    .computes_in_bfloat16 = true}};
  std::size_t copied = 0;  // Bytes of replicas that workers have got.
};

TEST_F(RealSize, HostsShareFromTheStartAndSaySoIfTheyRound) {
  setup.program.steps = 40;
  setup.program.padding = 250'000;  // Several buckets let the means return while others are sent.
  const Outcome rounded = train(3);
  EXPECT_GT(gain_of(rounded), 1.15);
  EXPECT_TRUE(is_rounded(rounded));
  EXPECT_LT(copied, setup.program.padding);
  setup.run.is_exact = true;
  const Outcome exact = train(3);
  EXPECT_LT(1.1 * gain_of(exact), gain_of(rounded));
  EXPECT_FALSE(is_rounded(exact));
}

TEST_F(RealSize, AMainWorkerThatGoesOnAloneAfterTheFirstAuditLosesNoPrecision) {
  setup.program.parts_differ_from = 0;
  const Outcome outcome = train(10);
  EXPECT_GT(outcome.stats.lockstep->audits.failed, 0U);
  EXPECT_FALSE(is_rounded(outcome));
}

TEST_F(RealSize, CopiesThatTakeTheWholeGainCostOnlyTrials) {
  setup.program.steps = 500;
  setup.program.packing = from_seconds(kStep);
  const Outcome outcome = train(10);
  EXPECT_GT(outcome.steps[1], 5U);
  EXPECT_GT(gain_of(outcome), 1 / 1.03);
}

}  // namespace paceline::sim::lockstep::real_size_test
