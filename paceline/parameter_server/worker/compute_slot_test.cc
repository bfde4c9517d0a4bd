#include "paceline/parameter_server/worker/compute_slot.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace compute_slot_test {

TEST(ComputeSlot, HoldsAResultForTheFloorOfEachGradient) {
  ComputeSlot slot(Duration{100});
  slot.begin_batch({.count = 3, .gradients = 3}, Time{1000});
  ASSERT_TRUE(slot.end_task());
  EXPECT_EQ(slot.hold({.took = Duration{40}}), Time{1300});
  EXPECT_FALSE(slot.release(Time{1299}));
  EXPECT_FALSE(slot.is_free());
  EXPECT_EQ(slot.release(Time{1310})->took, Duration{300});
  EXPECT_TRUE(slot.is_free());
}

TEST(ComputeSlot, ADisownedTaskKeepsTheThreadBusyAndItsResultIsLost) {
  ComputeSlot slot({});
  slot.begin_batch({}, Time{});
  slot.disown();
  EXPECT_FALSE(slot.is_free() || slot.has_work());
  EXPECT_FALSE(slot.end_task());
  EXPECT_TRUE(slot.is_free());
}

}  // namespace compute_slot_test
}  // namespace paceline::parameter_server
