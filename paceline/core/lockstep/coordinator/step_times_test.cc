#include "paceline/core/lockstep/coordinator/step_times.h"

#include "paceline/core/lockstep/coordinator/testing.h"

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

}  // namespace paceline::core::lockstep::step_times_test
