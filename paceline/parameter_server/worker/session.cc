#include "paceline/parameter_server/worker/session.h"

#include "paceline/base/check.h"

namespace paceline::parameter_server {

std::optional<SessionState> next_state(SessionState state, SessionEvent event) {
  using enum SessionState;
  constexpr std::optional<SessionState> no;
  // A worker that has begun no step abandons its incarnation before its link changes.
  // clang-format off
  static constexpr std::optional<SessionState> kTable[7][6] = {
      //                LinkUp     LinkDown    Welcome    Prepared  Abandon     Stop
      /* Connecting */ {Joining,   Connecting, no,        no,       Connecting, Stopped},
      /* Joining    */ {Joining,   Connecting, Preparing, no,       Joining,    Stopped},
      /* Preparing  */ {no,        no,         Preparing, Training, Joining,    Stopped},
      /* Training   */ {Rejoining, Orphaned,   Training,  no,       Joining,    Stopped},
      /* Orphaned   */ {Rejoining, Orphaned,   no,        no,       Connecting, Stopped},
      /* Rejoining  */ {Rejoining, Orphaned,   Training,  no,       Joining,    Stopped},
      /* Stopped    */ {no,        no,         no,        no,       no,         no},
  };
  // clang-format on
  return kTable[static_cast<std::size_t>(state)][static_cast<std::size_t>(event)];
}

void Session::apply(SessionEvent event) {
  const std::optional<SessionState> next = next_state(state_, event);
  PACELINE_CHECK(next.has_value(), "a worker follows the table of transitions");
  state_ = *next;
}

bool Session::is_linked() const {
  return is_welcome() || state_ == SessionState::Joining || state_ == SessionState::Rejoining;
}

bool Session::is_welcome() const {
  return state_ == SessionState::Preparing || state_ == SessionState::Training;
}

bool Session::is_ready() const {
  return state_ == SessionState::Training || state_ == SessionState::Orphaned ||
         state_ == SessionState::Rejoining;
}

}  // namespace paceline::parameter_server
