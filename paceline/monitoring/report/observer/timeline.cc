#include "paceline/monitoring/report/observer/timeline.h"

namespace paceline::monitoring {

void Timeline::begin(std::uint32_t worker, WorkerState state, double at) {
  if (worker >= lanes_.size()) lanes_.resize(std::size_t{worker} + 1);
  Lane& lane = lanes_[worker];
  if (!lane.open) lane.open = Span{worker, state, at, at};
  advance(lane, at);
  lane.next = state;
}

void Timeline::end_step(std::uint32_t worker, double at) {
  begin(worker, WorkerState::Computing, at);
  lanes_[worker].ends_step = lanes_[worker].open->end == at;
}

// A change that lasts no time does not cut a span in two.
void Timeline::advance(Lane& lane, double to) {
  Span& span = *lane.open;
  if (!(to > span.end)) return;
  if (span.state != lane.next) {
    close(lane);
  } else if (lane.ends_step && lane.next == WorkerState::Computing) {
    close(lane);
    spans_.push_back({span.worker, WorkerState::Sending, span.end, span.end});
  }
  lane.ends_step = false;
  lane.counted[static_cast<std::size_t>(lane.next)] += to - span.end;
  span.state = lane.next;
  span.end = to;
}

void Timeline::close(Lane& lane) {
  if (lane.open->end > lane.open->begin) spans_.push_back(*lane.open);
  while (spans_.size() > kMaxFrameSpans) spans_.pop_front();
  lane.open->begin = lane.open->end;
}

void Timeline::add_barrier(double at) {
  barriers_.push_back(at);
  if (barriers_.size() > kMaxFrameSpans) barriers_.pop_front();
}

void Timeline::add_left_out(const LeftOut& work) {
  left_out_.push_back(work);
  if (left_out_.size() > kMaxFrameLeftOut) left_out_.pop_front();
}

void Timeline::drain_into(Frame& frame) {
  for (Lane& lane : lanes_) {
    if (!lane.open) continue;
    advance(lane, frame.seconds);
    close(lane);
    lane.drained = lane.counted;
  }
  frame.spans.insert(frame.spans.end(), spans_.begin(), spans_.end());
  frame.barriers.insert(frame.barriers.end(), barriers_.begin(), barriers_.end());
  frame.left_out.insert(frame.left_out.end(), left_out_.begin(), left_out_.end());
  spans_.clear();
  barriers_.clear();
  left_out_.clear();
}

StateSeconds Timeline::totals(std::uint32_t worker) const {
  return worker < lanes_.size() ? lanes_[worker].drained : StateSeconds{};
}

}  // namespace paceline::monitoring
