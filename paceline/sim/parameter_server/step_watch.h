#pragma once

#include <cstdint>
#include <utility>
#include <vector>

#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/sim/simulate.h"

namespace paceline::sim {

// A StepWatch turns the coordinator's inputs and outputs into calls of an Observer. Times count
// from the first release.
class StepWatch {
 public:
  StepWatch(Observer& observer, std::uint32_t workers) : observer_(observer), released_(workers) {}

  // The cluster calls these two around each step of the coordinator. A push is complete when a Held
  // message raises its worker's count of steps.
  void before(const core::Input& input, const core::RunStats& stats) {
    const protocol::Held* const held = held_in(input);
    if (held != nullptr) steps_ = stats.workers.at(held->push.worker.value).steps;
  }
  void after(const core::Input& input, const core::RunStats& stats, Time at) {
    const protocol::Held* const held = held_in(input);
    if (held == nullptr || stats.workers.at(held->push.worker.value).steps == steps_) return;
    observer_.pushed(held->push, at);
  }

  // The coordinator repeats decisions and leases, and the observer hears of each once.
  void sent(const core::Send& send, Time at) {
    if (const auto* decide = std::get_if<protocol::Decide>(&send.message)) {
      if (decide->number <= decisions_) return;
      decisions_ = decide->number;
      for (const protocol::Update& update : decide->updates) observer_.updated(update.pushes, at);
    } else if (const auto* lease = std::get_if<protocol::Lease>(&send.message)) {
      const PushId push{{send.to.index}, lease->incarnation, lease->step};
      if (std::exchange(released_[send.to.index], push) != push) observer_.released(push, at);
    }
  }

 private:
  static const protocol::Held* held_in(const core::Input& input) {
    const auto* received = std::get_if<core::Received>(&input);
    return received == nullptr ? nullptr : std::get_if<protocol::Held>(&received->message);
  }

  Observer& observer_;
  std::vector<PushId> released_;  // The push for which each worker was last released.
  std::uint64_t decisions_ = 0;
  std::uint64_t steps_ = 0;
};

}  // namespace paceline::sim
