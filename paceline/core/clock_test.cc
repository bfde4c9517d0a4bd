#include "paceline/core/clock.h"

#include <vector>

#include "paceline/core/outbox.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::core::clock_test {

using namespace std::chrono_literals;

// Ticks once a second.
struct Role {
  Outputs step(Time now, const Input& input) {
    Outputs outputs;
    out.begin(now, outputs);
    if (const auto* resumed = std::get_if<Resumed>(&input)) out.take(*resumed);
    if (ticks && std::holds_alternative<TimerFired>(input))
      out.emit(SetTimer{TimerId::Tick, now + 1s});
    return outputs;
  }

  Outbox out;
  bool ticks = true;
};

class ClockTest : public ::testing::Test {
 protected:
  Outputs tick(Time real) { return clock_.step(role_, real, TimerFired{TimerId::Tick}); }
  void hear(Time real) { clock_.step(role_, real, PeerUp{kEvaluator}); }

  Clock clock_{100ms};
  Role role_;
};

TEST_F(ClockTest, LeavesOutAFreezeAndSetsTimersInRealTime) {
  tick(5s);
  hear(5500ms);
  hear(65s);
  EXPECT_EQ(role_.out.now(), 5501ms);
  EXPECT_EQ(role_.out.real_time(), 65s);
  const Outputs outputs = tick(65s);
  EXPECT_EQ(role_.out.now(), 5501ms) << "one freeze counts once";
  EXPECT_EQ(std::get<SetTimer>(outputs.at(0)).at, 66s);
  EXPECT_EQ(clock_.to_real(Time::max()), Time::max());
}

TEST_F(ClockTest, AnIdleRoleIsNotFrozen) {
  tick(1h);
  role_.ticks = false;
  tick(1h + 1100ms);
  hear(2h);
  EXPECT_EQ(role_.out.now(), 2h);
}

TEST_F(ClockTest, ABusyRoleWithALateTickIsNotFrozen) {
  tick(0s);
  for (Time real = 0s; real <= 10s; real += 100ms) hear(real);
  EXPECT_EQ(role_.out.now(), 10s);
}

}  // namespace paceline::core::clock_test
