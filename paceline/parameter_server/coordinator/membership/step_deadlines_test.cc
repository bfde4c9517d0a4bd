#include "paceline/parameter_server/coordinator/membership/step_deadlines.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace step_deadlines_test {

using std::chrono::seconds;

class StepDeadlinesTest : public ::testing::Test {
 protected:
  void step(WorkerId worker, int length) {
    deadlines_.released(worker, 0, now_);
    now_ += seconds(length);
    deadlines_.pushed(worker, now_);
  }
  // Lets a step miss its deadline, and returns the timeout in whole seconds.
  int miss(WorkerId worker, std::uint64_t position) {
    deadlines_.released(worker, position, now_);
    int timeout = 0;
    while (timeout < 1000 && deadlines_.overdue(now_ + seconds(timeout + 1)).empty()) ++timeout;
    deadlines_.missed(worker);
    return timeout;
  }

  StepDeadlines deadlines_;
  Time now_{};
};

TEST_F(StepDeadlinesTest, FollowASlowdownAtOnceAndForgetASingleLongStep) {
  for (const int length : {1, 1, 1, 30}) step({0}, length);
  EXPECT_EQ(miss({0}, 1), 120);
  step({0}, 1);
  EXPECT_EQ(miss({0}, 2), 4);
  EXPECT_EQ(miss({1}, 3), 16) << "a first step";
}

TEST_F(StepDeadlinesTest, DoubleForTheWorkerAndForTheSamples) {
  for (std::uint32_t worker = 0; worker < 3; ++worker) step({worker}, 1);
  EXPECT_EQ(miss({0}, 10), 4);
  EXPECT_EQ(miss({0}, 20), 8);
  EXPECT_EQ(miss({1}, 20), 16);
  deadlines_.computed({18, 4});
  EXPECT_EQ(miss({2}, 20), 4);
}

}  // namespace step_deadlines_test
}  // namespace paceline::parameter_server
