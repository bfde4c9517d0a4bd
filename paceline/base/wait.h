#pragma once

#include <chrono>
#include <stop_token>

#include "paceline/base/mutex.h"
#include "paceline/base/time.h"

namespace paceline {

// Replaces Condition::wait(), which needs a newer libstdc++ than Rocky 9 has. It too may return
// without a notification, so call it in a loop.
inline void wait_on(Condition& condition, Mutex& mutex) PACELINE_REQUIRES(mutex) {
  condition.wait_for(mutex, std::chrono::hours(1));
}

// Waits for `time`. Returns false as soon as the thread should stop.
inline bool pause_for(Duration time, const std::stop_token& stop) {
  std::mutex mutex;
  std::unique_lock lock(mutex);
  std::condition_variable_any().wait_for(lock, stop, time, [] { return false; });
  return !stop.stop_requested();
}

}  // namespace paceline
