#include "paceline/core/ps/coordinator/testing.h"

namespace paceline::core::ps::coordinator_test {

using CalibrationTest = CoordinatorTest;

TEST_F(CalibrationTest, AutoChoosesByWhatPushingTakes) {
  for (const std::int64_t exchange : {1, 300}) {  // ms
    now_ = Time{};
    options_.local_steps = 0;
    options_.background = true;
    options_.tuning.policy_for = [](std::uint64_t steps) {
      return *sync::make_policy("bsp", steps);
    };
    make("bsp", 2, 100'000);
    start();
    for (Step s = 0; s < 2; ++s) {
      now_ += milliseconds(100 + exchange);
      for (std::uint32_t w = 0; w < 2; ++w) {
        say(worker_node({w}),
            protocol::Progress{
                .incarnation = w + 1, .step = s, .compute_nanoseconds = 100'000'000});
        held({{w}, w + 1, s});
      }
    }
    EXPECT_EQ(stats().local_steps, exchange == 1 ? 1U : 7U);
    EXPECT_EQ(stats().phase, exchange == 1 ? Phase::Training : Phase::Starting)
        << "else all join anew";
    EXPECT_EQ(stats().samples.applied, 0U);
  }
}

TEST_F(CalibrationTest, AutoSaysWhenTheNetworkIsTheLimit) {
  options_.local_steps = 0;
  options_.background = true;
  options_.tuning.policy_for = [](std::uint64_t steps) { return *sync::make_policy("bsp", steps); };
  make("bsp", 2, 2000);
  start();
  for (Step s = 0; s < 2; ++s) {
    now_ += milliseconds(400);
    for (std::uint32_t w = 0; w < 2; ++w) {
      say(worker_node({w}),
          protocol::Progress{.incarnation = w + 1, .step = s, .compute_nanoseconds = 100'000'000});
      held({{w}, w + 1, s});
    }
  }
  EXPECT_EQ(stats().local_steps, 3U) << "2,000 samples, 150 merges, 4 samples a step of all";
  EXPECT_THAT(stats().local_steps_reason, HasSubstr("the network is the limit"));
}

}  // namespace paceline::core::ps::coordinator_test
