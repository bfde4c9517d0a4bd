#include "paceline/parameter_server/coordinator/link_trial.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server::link_trial_test {

struct Exchanges {
  double quantized = 0;  // seconds
  double float32 = 0;
};

// Returns the number of steps in float32, out of 100 with a pass of 1 s each.
int steps_in_float32(LinkTrial::Cost cost, Exchanges exchanges) {
  LinkTrial trial;
  Time now{};
  int count = 0;
  for (Step step = 0; step < 100; ++step) {
    const bool is_quantized = trial.release(now, step, cost) == LinkTrial::State::Quantized;
    const double exchange = is_quantized ? exchanges.quantized : exchanges.float32;
    trial.exchanged(step, exchange);
    now += from_seconds(1 + exchange);
    count += is_quantized ? 0 : 1;
  }
  return count;
}

TEST(LinkTrial, KernelsThatCostMoreThanTheLinkEndTheQuantization) {
  EXPECT_EQ(steps_in_float32({1, 0.05}, {.quantized = 1.5, .float32 = 1.1}), 96);
}

TEST(LinkTrial, ASlowUpdateCostsOnlyOneEarlyTrial) {
  EXPECT_EQ(steps_in_float32({1, 0.05}, {.quantized = 1.5, .float32 = 2.4}), 4);
}

TEST(LinkTrial, ALongRoundTripIsNoReasonForATrial) {
  EXPECT_EQ(steps_in_float32({1, 0.05, 1.4}, {.quantized = 1.5, .float32 = 2.4}), 0);
}

}  // namespace paceline::parameter_server::link_trial_test
