#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>

#include "paceline/base/time.h"

namespace boost::asio {
class io_context;
}

namespace paceline::net {

// Messages, timers and finished computations arrive at the same time, but a role takes one input at
// a time. So one thread runs them all in turn, and other threads post tasks to it. The role then
// needs no lock. A task must not block, because all links of the process would wait with it.
//
// The loop's thread owns the sockets, timers and role of a process. Only this thread may call
// functions that end in _on_loop, except while run() is not running. Any thread may call the
// others.
class EventLoop {
 public:
  using Task = std::function<void()>;
  using Clock = std::chrono::steady_clock;

  // Maximum number of waiting tasks. post() refuses further ones.
  static constexpr std::size_t kMaxTasks = 1U << 16U;

  // now() is zero at `epoch`, the start of the run. All processes of a host share the epoch.
  explicit EventLoop(Clock::time_point epoch = Clock::now());
  // Destroy the loop after run() has returned, and after everything that uses the loop.
  ~EventLoop();
  EventLoop(const EventLoop&) = delete;
  EventLoop& operator=(const EventLoop&) = delete;

  // Runs tasks, timers and sockets on the calling thread until stop(). Call it only once.
  void run();
  // Makes run() return after the current task. Waiting tasks never run.
  void stop();

  // Runs the task on the loop in the order of the calls, never inside this call. It drops the task
  // and returns false if the queue is full or the loop has stopped.
  [[nodiscard]] bool post(Task task);

  Time now() const;

  // Runs the task once at that time, or at once if the time has passed. It replaces an earlier
  // timer with the same id.
  void set_timer_on_loop(std::uint32_t id, Time at, Task task);

  // Only the classes of this folder use the context.
  boost::asio::io_context& context();

 private:
  struct State;
  std::unique_ptr<State> state_;
};

}  // namespace paceline::net
