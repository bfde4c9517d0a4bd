#include "paceline/lockstep/coordinator/planning/speedup_estimator.h"

#include <gtest/gtest.h>

#include "paceline/lockstep/coordinator/rounds/round_rules.h"

namespace paceline::lockstep::speedup_estimator_test {

using std::chrono::seconds;

constexpr WorkerId kMain{0};
constexpr WorkerId kSecond{1};

// Two equal workers need 1.2 s for a batch of 12 samples. The run waits 2 s before its first step.
struct Estimate : ::testing::Test {
  Estimate() {
    run.progress.set_global_batch(12);
    estimator.take({}, {});
    wait(seconds(2));
    estimator.begin();
    run.progress.begin(run.out.now());
  }

  void wait(Duration time) { run.out.begin(run.out.now() + time, outputs); }

  // Each step takes 1 s, of which the main script needs `own_seconds` for its half.
  void train(int steps, double own_seconds = 0.6) {
    for (int i = 0; i < steps; ++i) {
      wait(seconds(1));
      run.progress.move_to({.trained = {{0, 12 * ++step}}}, run.out.now());
      estimator.update(
          {.batch = {12}}, workers,
          {.parts = {{kMain, 6}, {kSecond, 6}}, .own_seconds = {{kMain, own_seconds}}});
    }
  }

  HeapPool pool;
  core::Outputs outputs;
  RunState run{{.workers = 2}, pool};
  SpeedupEstimator estimator{run};
  const core::RunTimes& times = run.stats.lockstep->times;
  std::uint64_t step = 0;
  std::vector<Candidate> workers{{.id = kMain, .time = {{0, 0.1}}, .capacity = 12, .is_main = true},
                                 {.id = kSecond, .time = {{0, 0.1}}}};
};

TEST_F(Estimate, TheRunIncludesItsStartAndBothSidesIncludeValidations) {
  train(7);
  train(1, 0.6 + 0.4);  // The script validates inside a step.
  wait(seconds(3));
  estimator.take(protocol::Report{}, {.epoch = 1});
  train(2);
  EXPECT_NEAR(run.stats.lockstep->speedup.value(), (10 * 1.2 + 0.4 + 3) / (2 + 10 + 3), 1e-6);
  EXPECT_NEAR(times.alone / times.ideal, 2, 1e-6);
}

TEST_F(Estimate, AShortStepIsShortAloneToo) {
  train(1, 0.3);
  EXPECT_NEAR(times.alone, 0.6, 1e-6);
}

TEST_F(Estimate, TheClaimIsAtMostTheSumOfTheSpeeds) {
  workers[0].time = {0, 1};
  workers[1].time = {0, 2};
  train(30, 6);
  EXPECT_NEAR(run.stats.lockstep->speedup.value(), 1.5, 1e-6);
}

}  // namespace paceline::lockstep::speedup_estimator_test
