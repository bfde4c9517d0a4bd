#include "paceline/lockstep/coordinator/state/step_times.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::step_times_test {

using namespace core::testing;

using StepTimesTest = PartsTest;

TEST_F(StepTimesTest, ThePauseBetweenTwoTrialsDoubles) {
  std::vector<int> trials;
  for (int second = 0; second < 200; ++second) {
    if (run.step_times.retry_idle(kThird, seconds(second), job.planner_input, {}, 0.1, true))
      trials.push_back(second);
  }
  EXPECT_THAT(trials, ::testing::ElementsAre(2, 6, 14, 30, 62, 126));
}

TEST_F(StepTimesTest, CopiesCountFromTheThirdExchangeUntilATrialAfterALongPause) {
  const auto overheads = [&] { return run.step_times.describe(kMain, {12}).overheads; };
  for (const std::uint64_t milliseconds : {900U, 100U, 100U}) {
    EXPECT_FALSE(overheads().contains(Traffic::Gradients));
    run.step_times.observe(kMain,
                           {.positions = 6, .overhead_nanoseconds = milliseconds * 1'000'000}, 1,
                           Traffic::Gradients, 12);
  }
  EXPECT_DOUBLE_EQ(overheads().at(Traffic::Gradients), 0.1);
  for (int second = 0; second < 200; ++second) {
    run.step_times.retry_idle(kThird, seconds(second), job.planner_input, {}, 0.1, true);
    ASSERT_EQ(overheads().contains(Traffic::Gradients), second < 126) << second;
  }
}

TEST_F(StepTimesTest, ACalibrationMeasuresAWorkerButAuditPassesOnlyBoundItsTime) {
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

TEST_F(StepTimesTest, EvenAColdWholeStepShowsAFixedTimeButOnlyASecondOneIsTimed) {
  const auto step = [&](std::uint64_t positions, std::uint64_t milliseconds, std::uint64_t count) {
    run.step_times.observe(kMain,
                           {.positions = positions, .step_nanoseconds = milliseconds * 1'000'000},
                           count, Traffic::Gradients, 12);
  };
  step(12, 1500, 1);
  step(6, 1000, 3);
  EXPECT_NEAR(run.step_times.of(kMain).value().of(12), 1.5, 1e-6);
  EXPECT_FALSE(run.step_times.whole_step(kMain));
  step(12, 1200, 1);
  EXPECT_NEAR(run.step_times.whole_step(kMain).value(), 1.2, 1e-6);
}

}  // namespace paceline::lockstep::step_times_test
