#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>

#include "paceline/base/time.h"

namespace paceline::parameter_server {

// Where a worker stands with its coordinator. From Preparing to Rejoining it has an incarnation.
enum class SessionState : std::uint8_t {
  Connecting,  // It has no link to a coordinator.
  Joining,     // It has a link, and waits for a Welcome.
  Preparing,   // It connects to the servers, and may give them their first parameters.
  Training,    // It has said that it is ready.
  Orphaned,    // It has lost the link, and finishes the step that it has begun.
  Rejoining,   // It has a new link, and waits to hear whether that step counts.
  Stopped,
};

enum class SessionEvent : std::uint8_t {
  LinkUp,
  LinkDown,
  Welcome,   // The coordinator gives it an incarnation, or confirms the one that it has.
  Prepared,  // Every server is connected, and has parameters.
  Abandon,   // It gives up its incarnation.
  Stop,
};

// The table of transitions. Null: the event cannot happen in that state.
std::optional<SessionState> next_state(SessionState state, SessionEvent event);

// A worker's dealings with the coordinator.
//
// Invariant: the state changes only by the table of next_state().
class Session {
 public:
  SessionState state() const { return state_; }
  // An event that the table does not allow is a bug.
  void apply(SessionEvent event);

  bool is_linked() const;
  bool is_welcome() const;  // Its last Join has been answered.
  bool is_ready() const;    // It may compute.

  std::uint64_t attempt() const { return attempt_; }  // of its last Join
  void begin_attempt() { ++attempt_; }

  Time heard() const { return heard_; }  // the coordinator
  void hear(Time now) { heard_ = now; }

 private:
  SessionState state_ = SessionState::Connecting;
  std::uint64_t attempt_ = 0;
  Time heard_{};
};

// Says when to repeat what is unanswered. The wait doubles with each repetition, up to a limit.
class Backoff {
 public:
  Backoff(Duration first, Duration longest) : first_(first), longest_(longest), wait_(first) {}

  void reset(Time now) {  // Something has moved.
    wait_ = first_;
    since_ = now;
  }
  bool is_due(Time now) {
    if (now - since_ < wait_) return false;
    since_ = now;
    wait_ = std::min(2 * wait_, longest_);
    return true;
  }

 private:
  Duration first_;
  Duration longest_;
  Duration wait_;
  Time since_{};
};

}  // namespace paceline::parameter_server
