#include "paceline/core/lockstep/coordinator/speedometer.h"

#include <gtest/gtest.h>

#include "paceline/core/lockstep/worker/stopwatch.h"

namespace paceline::core::lockstep::speedometer_test {

using std::chrono::seconds;

// One worker makes a batch in each second from second 10 on. A new leader begins after 30 batches.
double speedup_after(const std::optional<RunStats>& inherited,
                     const protocol::Report& report = {}) {
  RunStats stats = inherited.value_or(RunStats{.split = SplitStats{}});
  Progress progress(stats, {.term = 1, .before = inherited});
  Speedometer speedometer(progress, *stats.split);
  progress.set_units(1);
  progress.move_to({.trained = {{0, 30}}}, seconds(40));
  speedometer.begin();
  progress.begin(seconds(40));
  progress.move_to({.trained = {{0, 60}}}, seconds(70));
  const Candidate workers[] = {{.time = sync::StepTime{0, 1}}};
  speedometer.take({0}, {}, report);
  speedometer.update({.batch = {.samples = 1}}, workers, {0}, false);
  return stats.split->speedup.value();
}

TEST(Speedometer, ANewLeaderCountsNoBatchWithoutItsTime) {
  EXPECT_NEAR(speedup_after(std::nullopt), 1, 1e-3);
  EXPECT_NEAR(speedup_after(RunStats{.now = seconds(10), .split = SplitStats{}}), 1, 1e-3);
  const SplitStats twice_as_fast{.seconds_alone = 5, .timed_batches = 10};
  EXPECT_NEAR(speedup_after(RunStats{.started = seconds(10), .split = twice_as_fast}), 0.75, 1e-3);
}

TEST(Speedometer, OnlyTheScriptsOwnCodeCountsAsTimeAlone) {
  Stopwatch stopwatch;
  for (unsigned step = 0; step < 3; ++step) {
    stopwatch.begin_step(step, 1);
    stopwatch.start(seconds(step));
    stopwatch.end_lap(seconds(step + 1), 0.8);
  }
  EXPECT_NEAR(speedup_after(std::nullopt, {.alone = stopwatch.times(1)}), 0.8, 1e-3);
}

}  // namespace paceline::core::lockstep::speedometer_test
