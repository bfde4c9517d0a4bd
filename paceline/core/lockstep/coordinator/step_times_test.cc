#include "paceline/core/lockstep/coordinator/step_times.h"

#include "tests/fixtures/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::step_times_test {

using namespace testing;

using StepTimesTest = PartsTest;

TEST_F(StepTimesTest, ThePauseBetweenTwoTrialsDoubles) {
  std::vector<int> trials;
  for (int second = 0; second < 200; ++second) {
    if (run.step_times.sits_out(kThird, seconds(second), job.situation, {}))
      trials.push_back(second);
  }
  EXPECT_THAT(trials, ::testing::ElementsAre(20, 60, 140));
}

TEST_F(StepTimesTest, ReadingsReplaceTheTrialOfAMuchSlowerWorker) {
  protocol::Report report = at_step(1);
  report.units = 12;
  report.step_nanoseconds = 3'000'000'000;
  run.step_times.observe(kMain, report, 1, Traffic::Gradients);
  for (int reading = 0; reading < 2; ++reading) {
    run.step_times.observe_reading(kSecond, 2, seconds(1));
    run.step_times.observe_reading(kThird, 2, seconds(4));
  }
  run.step_times.compare_readings(kMain);
  EXPECT_FALSE(run.step_times.of(kSecond));
  EXPECT_TRUE(run.step_times.of(kThird));
}

}  // namespace paceline::core::lockstep::step_times_test
