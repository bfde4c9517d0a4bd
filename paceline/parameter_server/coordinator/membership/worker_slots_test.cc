#include "paceline/parameter_server/coordinator/membership/worker_slots.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace worker_slots_test {

using ::testing::ElementsAre;
using ::testing::Pair;

TEST(WorkerSlots, CountsEachStateAndRemembersWhoIsAway) {
  WorkerSlots slots(3);
  for (std::uint32_t w = 0; w < 3; ++w) slots.apply({w}, SlotEvent::Join, Time{1});
  slots.apply({2}, SlotEvent::Release, Time{2});
  slots.apply({1}, SlotEvent::Lose, Time{3});
  slots.resize(5);
  EXPECT_EQ(slots.count(SlotState::Out), 2U);
  EXPECT_EQ(slots[{2}], SlotState::Computing);
  EXPECT_THAT(slots.away(), ElementsAre(Pair(WorkerId{1}, Time{3})));
  slots.apply({1}, SlotEvent::Join, Time{4});
  EXPECT_TRUE(slots.away().empty());
  EXPECT_EQ(slots.count(SlotState::Waiting), 2U);
}

TEST(WorkerSlots, OnlyAReleaseLetsAWorkerComputeAndOnlyThenItPushes) {
  for (std::uint8_t s = 0; s < 6; ++s) {
    for (std::uint8_t e = 0; e < 8; ++e) {
      const auto next = next_state(SlotState{s}, SlotEvent{e});
      EXPECT_EQ(next == SlotState::Computing,
                SlotState{s} == SlotState::Waiting && SlotEvent{e} == SlotEvent::Release);
    }
    EXPECT_EQ(next_state(SlotState{s}, SlotEvent::Push).has_value(),
              SlotState{s} == SlotState::Computing);
  }
}

}  // namespace worker_slots_test
}  // namespace paceline::parameter_server
