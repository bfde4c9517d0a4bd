#include <gmock/gmock.h>

#include "tests/sim/checked_run.h"
#include "tests/sim/lockstep/setup.h"

namespace paceline::sim::lockstep::merging_test {

using std::chrono::milliseconds;
using std::chrono::seconds;

// Each worker has a host. 200 steps take 32 s alone, and the model takes ten steps to send.
struct Merging : ::testing::TestWithParam<std::uint32_t> {
  static constexpr std::uint64_t kFloats = 40'000;

  Merging() {
    setup.cluster.speeds.assign(GetParam(), {.step = milliseconds(160)});
    setup.cluster.hosts.assign(GetParam(), {.link = LinkOptions{milliseconds(1), 100'000}});
    setup.run.quorum.machines = GetParam();
    setup.run.merges = true;
    setup.run.compression = Compression::Sparse;
  }

  Outcome merge() {
    const auto count = [&](Time, const core::Input&, const core::Outputs& outputs,
                           const core::RunStats&) {
      for (const core::Output& output : outputs) {
        const auto* send = std::get_if<core::Send>(&output);
        const auto* offer = send ? std::get_if<protocol::ReplicaOffer>(&send->message) : nullptr;
        if (offer && offer->has_model && send->to.index > 0) ++copies;
      }
    };
    Outcome outcome = run(setup, {.tap = count});
    EXPECT_EQ(outcome.failure, "");
    EXPECT_THAT(outcome.stats.lockstep->reason, ::testing::HasSubstr("merge"));
    return outcome;
  }

  lockstep::Setup setup{.program = {.global_batch = 24,
                                    .steps = 200,
                                    .epoch_steps = 200,
                                    .counts = false,
                                    .padding = kFloats,
                                    .multiple = 1,
                                    .sets_seed = true}};
  const double ideal = 32.0 / GetParam();  // seconds
  unsigned copies = 0;                     // Models that have crossed a link.
};

TEST_P(Merging, HidesASlowLinkAndNeedsNoCopyEvenWithShortEpochs) {
  setup.program.epoch_steps = 20;
  EXPECT_LT(merge().seconds, ideal + 3.5);
  EXPECT_EQ(copies, 0U);
}

TEST_P(Merging, CopiesTheModelOnceToAWorkerThatBeginsWithOtherWeights) {
  setup.program.sets_seed = false;
  merge();
  EXPECT_EQ(copies, GetParam() - 1);
}

TEST_P(Merging, AWorkerThatStartsAgainIsNotLateWhileItsCopyTravels) {
  setup.program.steps = setup.program.epoch_steps = 400;
  setup.cluster.faults = {{.node = worker_node({1}), .at = seconds(10)}};
  EXPECT_THAT(merge().stats.lockstep->stalls, ::testing::IsEmpty());
  EXPECT_EQ(copies, 1U);
}

// The copy takes 1.6 s on an idle link, or ten to twenty steps.
TEST_P(Merging, TrainsOnWhileALateMachineGetsItsState) {
  setup.program.sets_seed = false;
  setup.program.steps = 400;
  setup.program.epoch_steps = 20;
  setup.run.quorum.machines = GetParam() - 1;
  Time last = setup.cluster.hosts.back().joins = seconds(6);
  const Outcome outcome = merge();
  Duration pause{};
  for (const auto& [site, ended] : outcome.steps_ended) {
    if (site == 0 && ended > last) pause = std::max(pause, ended - std::exchange(last, ended));
  }
  EXPECT_LT(to_seconds(pause), 0.9);
  EXPECT_GT(outcome.steps[GetParam() - 1], 200U);
  EXPECT_EQ(copies, GetParam() - 1);
}

TEST_P(Merging, GoesOnWithoutALateWorkerAndTakesItBackWithoutACopy) {
  setup.cluster.speeds[1].slow = {{.factor = 90, .from = seconds(8), .until = milliseconds(8100)}};
  const Outcome outcome = merge();
  EXPECT_EQ(outcome.stats.lockstep->stalls.size(), 1U);
  EXPECT_GT(outcome.shares[1], 0U);
  EXPECT_LT(outcome.steps[1], 175U);
  EXPECT_EQ(copies, 0U);
  EXPECT_THAT(outcome.stats.lockstep->differences,
              ::testing::Contains(::testing::Field(&core::Difference::kind, "lost_change")));
}

INSTANTIATE_TEST_SUITE_P(Hosts, Merging, ::testing::Values(2U, 3U));

}  // namespace paceline::sim::lockstep::merging_test
