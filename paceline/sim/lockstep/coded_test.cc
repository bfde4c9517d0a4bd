#include <gmock/gmock.h>

#include "tests/sim/checked_run.h"
#include "tests/sim/draw.h"
#include "tests/sim/lockstep/setup.h"

namespace paceline::sim::lockstep {
namespace lockstep_coded_test {

using std::chrono::milliseconds;

constexpr const char* kCodes[] = {"frc:s=1", "ye_abbe:s=1,d=3", "grouped:s=2", "lowrank(crc:s=1)",
                                  "lowrank"};

// Under "frc:s=1" the four workers make 20 steps of 200 ms.
Outcome run_four(const std::vector<Fault>& faults) {
  lockstep::Setup setup{.run = {.workers = 4, .code = "frc:s=1"}, .program = {.steps = 20}};
  setup.cluster.speeds.assign(4, {.step = milliseconds(400)});
  setup.cluster.faults = faults;
  if (faults.empty() || !faults.front().restart_after) setup.cluster.agent.restarts = 0;
  Outcome outcome = run(setup);
  EXPECT_EQ(outcome.failure, "");
  return outcome;
}

Fault kill(std::uint32_t worker, int at, std::optional<Duration> restart_after = {}) {
  return {.node = worker_node({worker}), .at = milliseconds(at), .restart_after = restart_after};
}

TEST(CodedLockstep, WaitsNeitherForALateWorkerNorForADeadOne) {
  const double seconds = run_four({}).seconds;
  const Outcome paused = run_four({{.kind = Fault::Kind::Pause,
                                    .node = worker_node({1}),
                                    .at = milliseconds(1050),
                                    .length = milliseconds(450)}});
  EXPECT_LT(paused.seconds, seconds + 0.1);  // The late worker itself may end one pass later.
  EXPECT_THAT(paused.steps, ::testing::Each(20));
  const Outcome killed = run_four({kill(1, static_cast<int>(1000 * seconds) - 100)});
  EXPECT_NEAR(killed.seconds, seconds, 0.01);
  EXPECT_EQ(killed.steps[1], 19U);
  EXPECT_TRUE(paused.saved->is_exact && killed.saved->is_exact);
}

TEST(CodedLockstep, BuildsTheCodeAnewWhenWorkersComeAndGo) {
  const Outcome fewer = run_four({kill(0, 500), kill(1, 2000)});
  EXPECT_TRUE(fewer.saved->is_exact);
  EXPECT_EQ(fewer.stats.lockstep->code, "frc:s=1");
  EXPECT_THAT(fewer.stats.lockstep->reason, ::testing::StartsWith("2 workers"));
  const Outcome back = run_four({kill(2, 500, milliseconds(1000))});
  EXPECT_TRUE(back.saved->is_exact);
  EXPECT_THAT(back.stats.lockstep->reason, ::testing::StartsWith("4 workers"));
  const Outcome too_many = run_four({kill(2, 500), kill(3, 500)});
  EXPECT_TRUE(too_many.saved->is_exact);
  EXPECT_THAT(too_many.saved->trained, ::testing::ElementsAre(protocol::Range{0, 20 * 32}));
}

TEST(CodedLockstep, KeepsEveryPromiseUnderFaults) {
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    lockstep::Setup setup = draw_setup(seed);
    setup.run.code = kCodes[seed % std::size(kCodes)];
    setup.program.exchanges = 1;  // The Python package refuses more, and never skips one.
    setup.program.skips_every = 0;
    setup.program.skips_alone = false;
    EXPECT_EQ(run(setup).failure, "") << "seed " << seed << ": " << describe(setup);
  }
}

}  // namespace lockstep_coded_test
}  // namespace paceline::sim::lockstep
