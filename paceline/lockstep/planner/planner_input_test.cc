#include "paceline/lockstep/planner/planner_input.h"

#include <gtest/gtest.h>

namespace paceline::lockstep::planner_input_test {

TEST(Corrections, GradientsFollowTheMedianAndMergesRiseFasterThanTheyFall) {
  const PlannerInput input{};
  const Candidate workers[] = {{.link = {1, 0}, .is_remote = true}};
  Corrections corrections;
  for (const double seconds : {2, 100, 3})
    corrections.observe(input, workers, protocol::Mode::Synchronous, {}, seconds);
  corrections.observe(input, workers, protocol::Mode::Local, {}, 2);
  EXPECT_DOUBLE_EQ(corrections.merge_seconds(input, workers, {}), 1.2);
  corrections.observe(input, workers, protocol::Mode::Local, {}, 0);
  EXPECT_DOUBLE_EQ(corrections.merge_seconds(input, workers, {}), 1.2 * 0.98);
  EXPECT_DOUBLE_EQ(corrections.gradient_seconds(input, workers), 3);
}

TEST(Batching, AMeasuredMinimumRaisesTheSmallestPartAndKeepsOtherSizes) {
  protocol::Enroll script;
  script.global_batch = 32;
  script.min_part = 2;
  EXPECT_TRUE(batching_of(script, {}).allows(5));
  EXPECT_FALSE(batching_of(script, {.min_part = 8}).allows(5));
  EXPECT_TRUE(batching_of(script, {.min_part = 8}).allows(11));
  script.grain = 8;  // No part may cut a micro-batch now.
  EXPECT_FALSE(batching_of(script, {.min_part = 8}).allows(11));
}

}  // namespace paceline::lockstep::planner_input_test
