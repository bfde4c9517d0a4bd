#include "paceline/lockstep/coordinator/planning/speedup_estimator.h"

#include <gtest/gtest.h>

#include "paceline/lockstep/coordinator/rounds/round_rules.h"
#include "paceline/lockstep/worker/stopwatch.h"

namespace paceline::core::lockstep::speedup_estimator_test {

using std::chrono::seconds;

constexpr std::uint64_t kSecond = 1'000'000'000;

// One worker makes a step in each second from second 10 on. A new leader begins after 30 steps.
double speedup_after(const std::optional<RunStats>& inherited) {
  const RunHistory history{.term = 1, .before = inherited};
  Outbox out;
  Metrics metrics(history, out);
  Progress progress(metrics, history);
  SpeedupEstimator speedup_estimator(progress, metrics);
  progress.set_units(1);
  progress.move_to({.trained = {{0, 30}}}, seconds(40));
  speedup_estimator.begin(seconds(40));
  progress.begin(seconds(40));
  progress.move_to({.trained = {{0, 60}}}, seconds(70));
  const Candidate workers[] = {{.time = sync::StepTime{0, 1}}};
  speedup_estimator.take({0}, {0}, {}, {.alone = {1, kSecond}}, seconds(70));
  speedup_estimator.update({.batch = {.samples = 1}}, workers, {});
  return metrics.stats().lockstep->speedup.value();
}

TEST(SpeedupEstimator, ANewLeaderCountsNoBatchWithoutItsTime) {
  EXPECT_NEAR(speedup_after(std::nullopt), 1, 1e-3);
  EXPECT_NEAR(speedup_after(RunStats{.now = seconds(10), .lockstep = LockstepStats{}}), 1, 1e-3);
  const LockstepStats twice_as_fast{.times = {.steps = 10, .alone = 5}};
  EXPECT_NEAR(speedup_after(RunStats{.started = seconds(10), .lockstep = twice_as_fast}), 0.75,
              1e-3);
}

// The main one of two equal workers. A batch has 8 samples, joining takes 2 s, and each step 1 s.
struct TimedRun : ::testing::Test {
  TimedRun() {
    progress.set_units(8);
    stopwatch.end_lap(now, 0, seconds(2));
    report();
    speedup_estimator.begin(now);
    progress.begin(now);
  }

  void report(bool has_ended = false) {
    const protocol::Report next{.has_ended = has_ended, .alone = stopwatch.times(now)};
    speedup_estimator.take({0}, {0}, std::exchange(reported, next), next, now);
  }

  void train(std::uint64_t units, double own_seconds, int count = 1) {
    for (int i = 0; i < count; ++i) {
      stopwatch.begin_step(step, Ranges{{8 * step, units}});
      stopwatch.start(now);
      stopwatch.end_step();
      stopwatch.end_lap(now += seconds(1), own_seconds);
      report();
      progress.move_to({.trained = {{0, 8 * ++step}}}, now);
      const Activity activity = units == 4 ? Activity::Train : Activity::Trial;
      speedup_estimator.update({.batch = {.samples = 8}, .activity = activity}, workers, {});
    }
  }

  Time now = seconds(10);
  std::uint64_t step = 0;
  Outbox out;
  Metrics metrics{{}, out};
  const RunStats& stats = metrics.stats();
  const RunTimes& times = stats.lockstep->times;
  Progress progress{metrics, {}};
  SpeedupEstimator speedup_estimator{progress, metrics};
  Stopwatch stopwatch{{.units = 8}};
  std::optional<protocol::Report> reported;
  std::vector<Candidate> workers{{.id = {0}, .time = {{0, 0.1}}, .largest_part = 4},
                                 {.id = {1}, .time = {{0, 0.1}}, .largest_part = 4}};
};

TEST_F(TimedRun, OneWholeStepCountsForAllAndTheRunLastsUntilTheLoopReturns) {
  train(8, 0.9);
  train(4, 0.3, 8);
  EXPECT_FALSE(stats.lockstep->speedup);
  train(8, 0.5);
  stopwatch.end_lap(now += seconds(3));
  now += seconds(60);
  report(true);
  EXPECT_NEAR(stats.lockstep->speedup.value(), (0.9 + 9 * 0.5) / (2 + 10 + 3), 1e-6);
  EXPECT_NEAR(times.alone / times.ideal, 2, 1e-6);
  EXPECT_NEAR(times.exchange, 3, 1e-6);
  EXPECT_NEAR(times.script, 8 * 0.05, 1e-6);
}

TEST_F(TimedRun, ValidationCountsOnceAndAStepWithoutPartsHasNoSideWork) {
  train(4, 0.1, 3);
  train(8, 0.2 + 0.7);
  EXPECT_FALSE(stats.lockstep->speedup);
  train(0, 0.1);
  train(0, 1);
  train(4, 0.1 + 0.7);
  train(8, 0.2);
  EXPECT_NEAR(times.alone, 8 * 0.2 + 2 * 0.7, 1e-6);
}

TEST_F(TimedRun, AWithdrawnStepIsNotTimed) {
  train(8, 1);
  stopwatch.begin_step(step, Ranges{{8, 8}});
  stopwatch.end_lap(now);
  EXPECT_EQ(stopwatch.times(now).whole_steps, 0U);
}

TEST_F(TimedRun, ASlowWorkersWholeStepDoesNotRaiseTheClaim) {
  workers[1].time = {0, 0.025};
  train(8, 0.8, 2);
  EXPECT_NEAR(times.alone, 2 * 0.2, 1e-6);
}

TEST_F(TimedRun, OneSlowWholeStepDoesNotCountForMoreThanItsParts) {
  train(8, 0.9, 2);
  train(4, 0.3, 8);
  EXPECT_NEAR(times.alone, 10 * 0.6, 1e-6);
}

TEST_F(TimedRun, TheClaimIsAtMostTheSumOfTheSpeeds) {
  workers[1].time = {0, 0.2};
  train(8, 1, 2);
  train(4, 1, 30);
  stopwatch.count_saved(100);
  train(4, 1);
  EXPECT_NEAR(stats.lockstep->speedup.value(), 1.5, 1e-6);
}

TEST(SpeedupEstimator, ThePlannerTakesTheTimedWholeStep) {
  StepTimes times;
  times.enroll({0});
  const auto alone_after_halves = [&] {
    times.observe({0}, {.units = 4, .step_nanoseconds = kSecond}, 3, Traffic::Gradients);
    return *seconds_alone({.batch = {8}}, std::vector{times.describe({0}, {8})});
  };
  EXPECT_NEAR(alone_after_halves(), 2, 1e-6);
  times.observe({0}, {.units = 8, .step_nanoseconds = 3 * kSecond}, 1, Traffic::Gradients);
  times.calibrate({0}, 8, 1.2);
  EXPECT_NEAR(alone_after_halves(), 1.2, 1e-6);
}

}  // namespace paceline::core::lockstep::speedup_estimator_test
