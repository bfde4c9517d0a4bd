#include "paceline/core/hang_detector.h"

#include <gtest/gtest.h>

#include "tests/fixtures/core/testing.h"

namespace paceline::core {
namespace hang_detector_test {

using Kind = protocol::ScriptActivity::Kind;
using std::chrono::seconds;

// Worker 1 pauses, while worker 0 waits for it.
struct Pause {
  Kind kind = Kind::Loading;
  bool is_idle = true;
  Duration longest_load = std::chrono::milliseconds(10);
  WorkerStats::State other = WorkerStats::State::Computing;
  Duration step{};
  std::int64_t frozen_for = 0;  // Seconds without a heartbeat at the start.
  bool is_late = false;         // Worker 0 trains on.
  bool is_all_frozen = false;   // The coordinator was frozen with the workers.
};

// Returns the seconds until the restart and until the warning. With 0 none comes within an hour.
std::pair<std::int64_t, std::int64_t> diagnoses(const Pause& pause) {
  RunStats stats;
  stats.phase = Phase::Training;
  stats.workers.resize(2);
  stats.workers[0].state = pause.other;
  stats.workers[1].compute = pause.step;
  if (pause.is_late) stats.workers[1].state = WorkerStats::State::Late;
  Outbox out;
  HangDetector detector(seconds(30), out, stats);
  std::pair<std::int64_t, std::int64_t> found;
  for (std::int64_t second = -60; second < 3600; ++second) {  // The pause begins at 0.
    if (second > 0 && second < pause.frozen_for) continue;
    Outputs outputs;
    const Duration freeze = seconds(pause.is_all_frozen && second > 0 ? pause.frozen_for - 1 : 0);
    if (second == pause.frozen_for) out.take(Resumed{freeze});
    out.begin(seconds(second) - freeze, outputs);
    const auto lasted = static_cast<std::uint64_t>(std::max(out.real_time(), Time{}).count());
    if (pause.is_late) stats.last_applied = seconds(second);
    detector.take({0}, {});
    const auto failure =
        detector.take({1}, {pause.kind, lasted, pause.is_idle ? lasted : 0,
                            static_cast<std::uint64_t>(pause.longest_load.count())});
    if (failure) found.first = second;
    for (const auto& interrupt : testing::sent<protocol::Interrupt>(outputs)) {
      if (!interrupt.restarts) found.second = second;
    }
  }
  EXPECT_EQ(stats.alerts.size(), found.first > 0 ? 1U : 0U);
  return found;
}

TEST(HangDetector, HasALongerTimeoutForAllThatMayBeWork) {
  using Seconds = std::pair<std::int64_t, std::int64_t>;
  EXPECT_EQ(diagnoses({}), Seconds(31, 0));
  EXPECT_EQ(diagnoses({.is_idle = false}), Seconds(301, 0));
  EXPECT_EQ(diagnoses({.longest_load = seconds(20)}), Seconds(201, 0));
  EXPECT_EQ(diagnoses({.step = seconds(5)}), Seconds(101, 0));
  EXPECT_EQ(diagnoses({.frozen_for = 1000}), Seconds(1031, 0));
  EXPECT_EQ(diagnoses({.frozen_for = 1000, .is_all_frozen = true}), Seconds(1031, 0));
  EXPECT_EQ(diagnoses({.longest_load = {}}), Seconds(301, 0));
  EXPECT_EQ(diagnoses({.is_idle = false, .longest_load = {}}), Seconds(0, 601));
  EXPECT_EQ(diagnoses({.kind = Kind::Computing}), Seconds(601, 0));
  EXPECT_EQ(diagnoses({.kind = Kind::Computing, .is_idle = false}), Seconds(0, 601));
  EXPECT_EQ(diagnoses({.kind = Kind::Computing, .other = WorkerStats::State::Idle}), Seconds());
  EXPECT_EQ(diagnoses({.kind = Kind::Computing, .is_late = true}), Seconds(601, 0));
  EXPECT_EQ(diagnoses({.kind = Kind::Waiting}), Seconds());
}

}  // namespace hang_detector_test
}  // namespace paceline::core
