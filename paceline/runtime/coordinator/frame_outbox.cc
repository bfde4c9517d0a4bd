#include "paceline/runtime/coordinator/frame_outbox.h"

#include <utility>

#include "paceline/base/json.h"

namespace paceline::runtime {

void FrameOutbox::add(monitoring::Frame frame) {
  if (frame_)
    frame.points.insert(frame.points.begin(), frame_->points.begin(), frame_->points.end());
  if (frame.points.size() > monitoring::kMaxFramePoints) {
    points_left_out_ += frame.points.size() - monitoring::kMaxFramePoints;
    frame.points.erase(frame.points.begin(), frame.points.end() - monitoring::kMaxFramePoints);
  }
  frame_ = std::move(frame);
}

std::optional<std::string> FrameOutbox::take() {
  if (!frame_) return std::nullopt;
  return monitoring::json_line(monitoring::to_json(*std::exchange(frame_, std::nullopt)));
}

std::optional<monitoring::Frame> parse_frame(std::string_view text) {
  return monitoring::frame_of(parse_json_or_null(text, kLocalJson));
}

}  // namespace paceline::runtime
