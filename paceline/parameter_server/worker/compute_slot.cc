#include "paceline/parameter_server/worker/compute_slot.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {

void ComputeSlot::begin_batch(const core::Compute& compute, Time now) {
  state_ = State::Busy;
  began_ = now;
  const std::uint64_t part = std::min({compute.count, compute.batch, split_.positions});
  const double share =
      compute.share * static_cast<double>(part) / static_cast<double>(split_.positions);
  floor_ = now + std::chrono::round<Duration>(step_floor_ * compute.gradients * share);
}

bool ComputeSlot::end_task() {
  if (state_ == State::Holding) return false;
  return std::exchange(state_, State::Free) == State::Busy;
}

void ComputeSlot::disown() {
  if (state_ == State::Busy) state_ = State::Disowned;
  if (state_ == State::Holding) state_ = State::Free;
  finished_ = {};
}

Time ComputeSlot::hold(const core::GradientComputed& computed) {
  state_ = State::Holding;
  finished_ = computed;
  return floor_;
}

std::optional<core::GradientComputed> ComputeSlot::release(Time now) {
  if (state_ != State::Holding || now < floor_) return std::nullopt;
  state_ = State::Free;
  Duration& took = finished_.took;
  took = took > Duration{} ? std::max(took, floor_ - began_) : now - began_;
  return std::exchange(finished_, {});
}

}  // namespace paceline::parameter_server
