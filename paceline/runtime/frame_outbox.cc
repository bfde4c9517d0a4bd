#include "paceline/runtime/frame_outbox.h"

#include <utility>

#include "paceline/base/json.h"

namespace paceline::runtime {

void FrameOutbox::add(report::Frame frame) {
  if (frame_)
    frame.points.insert(frame.points.begin(), frame_->points.begin(), frame_->points.end());
  if (frame.points.size() > report::kMaxFramePoints) {
    points_left_out_ += frame.points.size() - report::kMaxFramePoints;
    frame.points.erase(frame.points.begin(), frame.points.end() - report::kMaxFramePoints);
  }
  frame_ = std::move(frame);
}

std::optional<std::string> FrameOutbox::take() {
  if (!frame_) return std::nullopt;
  return report::json_line(report::to_json(*std::exchange(frame_, std::nullopt)));
}

std::optional<report::Frame> parse_frame(std::string_view text) {
  return report::frame_of(parse_json_or_null(text, kLocalJson));
}

}  // namespace paceline::runtime
