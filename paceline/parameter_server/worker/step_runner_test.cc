#include "paceline/parameter_server/worker/step_runner.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace step_runner_test {

TEST(StepRunner, EachStepNeedsItsLease) {
  StepRunner steps(1);
  steps.take({.batch = 4, .partitions = 3, .samples = {0, {{100, 30}}}});
  EXPECT_EQ(steps.begin().value().count, 12U) << "a batch for each partition";
  EXPECT_FALSE(steps.begin()) << "it has samples, but no lease";
}

TEST(StepRunner, SkipsWhatTheRunHasTakenBackWhateverComesLate) {
  StepRunner steps(1);
  const protocol::Lease cancelled{.batch = 4, .samples = {0, {{100, 4}}}};
  steps.take(cancelled);
  EXPECT_EQ(steps.cancel(0), StepRunner::Cancelled::NextStep);
  steps.take({.step = 1, .batch = 4, .samples = {4, {{500, 4}}}});
  steps.take(cancelled);
  EXPECT_EQ(steps.begin().value().begin, 500U);
  EXPECT_EQ(steps.in_flight(), (protocol::InFlight{1, 1, {4, {{500, 4}}}}));
}

}  // namespace step_runner_test
}  // namespace paceline::parameter_server
