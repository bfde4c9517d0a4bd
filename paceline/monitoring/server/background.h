#pragma once

#include <condition_variable>
#include <mutex>
#include <system_error>
#include <thread>
#include <utility>

#include "paceline/base/time.h"
#include "paceline/os/events.h"

namespace paceline::monitoring {

// Starts a thread that gets no signals, because the agent must see all of them. If the machine
// refuses a thread, the result is not joinable.
template <typename Work>
std::jthread in_background(Work work) {
  std::jthread thread;
  try {
    os::without_signals([&] { thread = std::jthread(std::move(work)); });
  } catch (const std::system_error&) {  // The run trains without this thread.
  }
  return thread;
}

// Waits for `time`. Returns false as soon as the thread should stop.
inline bool pause_for(Duration time, const std::stop_token& stop) {
  std::mutex mutex;
  std::unique_lock lock(mutex);
  std::condition_variable_any().wait_for(lock, stop, time, [] { return false; });
  return !stop.stop_requested();
}

}  // namespace paceline::monitoring
