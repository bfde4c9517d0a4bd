#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>

#include "paceline/monitoring/report/frame.h"

// The states of a lockstep worker, as the coordinator's messages show them. Only the lanes use
// them. lockstep_lane.cc turns the messages into events, and times the parts of each step.
namespace paceline::monitoring {

enum class LaneState : std::uint8_t {
  Idle,        // The worker waits for a round.
  Copying,     // It gives or loads a replica, and has no round.
  InScript,    // Its script runs its own code after an epoch, such as a validation.
  Training,    // It has a round that it has not reported.
  Late,        // It must answer a roll call.
  CatchingUp,  // It replays rounds, or loads a replica because it was late.
};

enum class LaneEvent : std::uint8_t {
  Assigned,    // The worker gets a round to train.
  Finished,    // A Report leaves it without a round.
  EpochEnded,  // An epoch ends in which it has trained.
  Fetched,     // The coordinator asks for its replica.
  Gave,        // It offers its replica.
  Loads,       // It gets a replica, and was not late.
  Called,      // It gets a roll call.
  CatchesUp,   // It gets a replay, or it gets a replica and was late.
  Recovered,   // Its recovery ends, and it has no round.
  Resumed,     // Its recovery ends, and it has got a round meanwhile.
};

// Returns the state that the worker enters, or nothing if the event has no effect. A worker may
// enter its present state again.
constexpr std::optional<LaneState> next_state(LaneState state, LaneEvent event) {
  using enum LaneState;
  // clang-format off
  constexpr std::optional<LaneState> kNext[][6] = {
      // From:          Idle        Copying     InScript    Training    Late        CatchingUp
      /* Assigned   */ {Training,   Training,   Training,   {},         {},         {}},
      /* Finished   */ {Idle,       Idle,       Idle,       Idle,       {},         {}},
      /* EpochEnded */ {InScript,   InScript,   InScript,   {},         {},         {}},
      /* Fetched    */ {Copying,    {},         {},         {},         {},         {}},
      /* Gave       */ {{},         Idle,       {},         {},         {},         {}},
      /* Loads      */ {Copying,    Copying,    Copying,    {},         {},         {}},
      /* Called     */ {Late,       Late,       Late,       Late,       Late,       Late},
      /* CatchesUp  */ {CatchingUp, CatchingUp, CatchingUp, CatchingUp, CatchingUp, CatchingUp},
      /* Recovered  */ {{},         {},         {},         {},         Idle,       Idle},
      /* Resumed    */ {{},         {},         {},         {},         Training,   Training},
  };
  // clang-format on
  return kNext[static_cast<std::size_t>(event)][static_cast<std::size_t>(state)];
}

constexpr bool is_recovering(LaneState state) {
  return state == LaneState::Late || state == LaneState::CatchingUp;
}

// Returns what the lane shows outside an exchange.
constexpr WorkerState worker_state_in(LaneState state) {
  switch (state) {
    case LaneState::Idle:
      return WorkerState::Waiting;
    case LaneState::Copying:
      return WorkerState::Sending;
    case LaneState::InScript:
    case LaneState::Training:
      return WorkerState::Computing;
    case LaneState::Late:
      return WorkerState::Late;
    case LaneState::CatchingUp:
      return WorkerState::CatchingUp;
  }
  return WorkerState::Away;
}

}  // namespace paceline::monitoring
