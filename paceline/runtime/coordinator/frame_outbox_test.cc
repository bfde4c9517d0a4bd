#include "paceline/runtime/coordinator/frame_outbox.h"

#include <gtest/gtest.h>

namespace paceline::runtime {
namespace frame_outbox_test {

TEST(FrameOutboxTest, KeepsThePointsThatTheAgentHasNotReadOrCountsThem) {
  FrameOutbox outbox;
  for (std::uint64_t step = 0; step < 3; ++step) {
    outbox.add({.status = {{"step", step}},
                .points = std::vector<monitoring::Point>(monitoring::kMaxFramePoints / 2,
                                                         {"loss", step})});
  }
  const monitoring::Frame frame = parse_frame(outbox.take().value()).value();
  EXPECT_EQ(frame.status["step"], 2);
  EXPECT_EQ(frame.points.front().step, 1U);
  EXPECT_EQ(frame.points.back().step, 2U);
  EXPECT_EQ(outbox.points_left_out(), monitoring::kMaxFramePoints / 2);
  EXPECT_FALSE(outbox.take());
}

}  // namespace frame_outbox_test
}  // namespace paceline::runtime
