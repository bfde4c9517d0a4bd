#include "paceline/lockstep/coordinator/state/step_times.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::step_times_test {

using namespace testing;

using StepTimesTest = PartsTest;

TEST_F(StepTimesTest, ThePauseBetweenTwoTrialsDoubles) {
  std::vector<int> trials;
  for (int second = 0; second < 200; ++second) {
    if (run.step_times.retry_idle(kThird, seconds(second), job.planner_input, {}, 0.1))
      trials.push_back(second);
  }
  EXPECT_THAT(trials, ::testing::ElementsAre(3, 8, 18, 38, 78, 158));
}

TEST_F(StepTimesTest, ACalibrationMeasuresAWorkerButReadingsOnlyBoundItsTime) {
  for (const auto& [positions, milliseconds] : {std::pair(2U, 9000ULL), {8, 90}, {2, 30}}) {
    run.step_times.observe(kSecond, positions,
                           protocol::Calibrated{.nanoseconds = milliseconds * 1'000'000});
    run.step_times.observe(kThird, positions,
                           {.audit = 1, .nanoseconds = milliseconds * 1'000'000});
  }
  EXPECT_NEAR(run.step_times.of(kSecond).value().of(12), 0.13, 1e-6);
  EXPECT_FALSE(run.step_times.of(kThird));
  EXPECT_GT(run.step_times.bound(kThird).value().of(12), 0.13);
}

}  // namespace paceline::core::lockstep::step_times_test
