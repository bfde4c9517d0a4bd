#pragma once

#include <chrono>
#include <functional>
#include <memory>
#include <utility>  // awaitable.hpp of Boost 1.74 needs it, and does not include it.

#include <boost/asio/any_io_executor.hpp>
#include <boost/asio/awaitable.hpp>
#include <boost/asio/co_spawn.hpp>
#include <boost/asio/detached.hpp>
#include <boost/asio/redirect_error.hpp>
#include <boost/asio/steady_timer.hpp>
#include <boost/asio/use_awaitable.hpp>

#include "paceline/base/time.h"
#include "paceline/net/asio.h"

// The parts of a gateway are coroutines on one thread. A stopped thread destroys suspended
// coroutines after the gateway's members, so their local variables must not point back in a
// destructor.
namespace paceline::net {

using Executor = asio::any_io_executor;
using Steady = std::chrono::steady_clock;
template <typename T = void>
using Async = asio::awaitable<T>;

// An operation with this token stores its error instead of throwing it.
inline auto into(ErrorCode& error) { return asio::redirect_error(asio::use_awaitable, error); }

inline void spawn(const Executor& executor, Async<> work) {
  asio::co_spawn(executor, std::move(work), asio::detached);
}

inline Async<> pause_for(Executor executor, Duration duration) {
  asio::steady_timer timer(executor, duration);
  ErrorCode ignored;
  co_await timer.async_wait(into(ignored));
}

// A deadline runs its action when it passes, unless it has been moved, cleared or destroyed.
class Deadline {
 public:
  Deadline(const Executor& executor, std::function<void()> action)
      : state_(std::make_shared<State>(State{asio::steady_timer(executor), std::move(action)})) {}

  void set(Duration from_now) {
    state_->timer.expires_after(from_now);
    state_->timer.async_wait([weak = std::weak_ptr(state_)](const ErrorCode& cancelled) {
      const auto state = weak.lock();
      if (!cancelled && state && state->timer.expiry() <= Steady::now()) state->action();
    });
  }
  void clear() { state_->timer.expires_at(Steady::time_point::max()); }

 private:
  struct State {
    asio::steady_timer timer;
    std::function<void()> action;
  };
  std::shared_ptr<State> state_;
};

}  // namespace paceline::net
