#include "paceline/core/ps/worker/compute_slot.h"

#include <algorithm>
#include <utility>

namespace paceline::core::ps {

void ComputeSlot::begin_batch(const Compute& compute, Time now) {
  state_ = State::Busy;
  finished_.is_last = compute.is_last;
  began_ = now;
  floor_ = now + step_floor_ * compute.gradients;
  if (whole_batch_ > 0) {
    const double part = static_cast<double>(compute.count) / static_cast<double>(whole_batch_);
    floor_ = now + from_seconds(to_seconds(step_floor_) * part);
  }
  waited_ += now - std::exchange(idle_since_, std::nullopt).value_or(now);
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

Time ComputeSlot::hold(const GradientComputed& computed, Time now) {
  state_ = State::Holding;
  finished_.computed = computed;
  // A trainer that times its own waiting has also waited for the floor of its last batch.
  Duration& waited = finished_.computed.waited;
  if (waited > Duration{}) waited -= std::min(std::exchange(held_, {}), waited);
  held_ += std::max(floor_ - now, Duration{});
  return floor_;
}

std::optional<ComputeSlot::Finished> ComputeSlot::release(Time now) {
  if (state_ != State::Holding || now < floor_) return std::nullopt;
  state_ = State::Free;
  Duration& took = finished_.computed.took;
  took = took > Duration{} ? std::max(took, floor_ - began_) : now - began_;
  return std::exchange(finished_, {});
}

Duration ComputeSlot::take_waited() { return std::exchange(waited_, {}); }

}  // namespace paceline::core::ps
