#pragma once

#include <array>
#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"

namespace paceline::parameter_server {

enum class SlotState : std::uint8_t {
  Out,        // The policy does not know the worker.
  Waiting,    // The policy holds the worker.
  Computing,  // The policy has released the worker, which owes a push.
  Cancelled,  // Its push is not wanted. It is out of the policy until it asks for its next step.
  Drained,    // No samples were left for it. It is out of the policy until some come back.
  Away,       // The worker is lost, and the policy keeps its slot.
};

enum class SlotEvent : std::uint8_t { Join, Release, Push, Cancel, Drain, Leave, Lose, GiveUp };

// The table of transitions. Null: the event cannot happen in that state.
std::optional<SlotState> next_state(SlotState state, SlotEvent event);

// The state of each worker, as the policy sees it. Every call costs O(1).
//
// Invariant: a state changes only by the table of next_state().
class WorkerSlots {
 public:
  explicit WorkerSlots(std::uint32_t workers) { resize(workers); }
  void resize(std::uint32_t workers);  // New slots are Out.
  std::uint32_t size() const { return static_cast<std::uint32_t>(states_.size()); }

  SlotState operator[](WorkerId worker) const { return states_[worker.value]; }
  // An event that the table does not allow is a bug.
  void apply(WorkerId worker, SlotEvent event, Time now);

  std::uint32_t count(SlotState state) const { return counts_[static_cast<std::size_t>(state)]; }
  const std::map<WorkerId, Time>& away() const { return away_since_; }

 private:
  std::vector<SlotState> states_;
  std::array<std::uint32_t, 6> counts_{};  // by state
  std::map<WorkerId, Time> away_since_;
};

}  // namespace paceline::parameter_server
