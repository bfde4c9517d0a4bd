#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "paceline/monitoring/report/frame.h"

namespace paceline::runtime {

// A FrameOutbox holds the coordinator's newest frame until the agent's pipe has room. That frame
// inherits the points of the frames that it replaces, but not their spans.
class FrameOutbox {
 public:
  void add(monitoring::Frame frame);
  // Returns the frame as Event::frame has it, or null if there is no new one.
  std::optional<std::string> take();
  std::uint64_t points_left_out() const { return points_left_out_; }

 private:
  std::optional<monitoring::Frame> frame_;
  std::uint64_t points_left_out_ = 0;
};

// Reads what FrameOutbox::take() has returned.
std::optional<monitoring::Frame> parse_frame(std::string_view text);

}  // namespace paceline::runtime
