#pragma once

#include <condition_variable>
#include <csignal>
#include <mutex>
#include <system_error>
#include <thread>
#include <utility>

#include <pthread.h>

#include "paceline/base/time.h"

namespace paceline::monitor {

// Starts a thread that gets no signals, because the launcher must see all of them. If the machine
// refuses a thread, the result is not joinable.
template <typename Work>
std::jthread in_background(Work work) {
  sigset_t all;
  sigset_t before;
  sigfillset(&all);
  pthread_sigmask(SIG_BLOCK, &all, &before);
  std::jthread thread;
  try {
    thread = std::jthread(std::move(work));
  } catch (const std::system_error&) {  // The run trains without this thread.
  }
  pthread_sigmask(SIG_SETMASK, &before, nullptr);
  return thread;
}

// Waits for so long. Returns false as soon as the thread should stop.
inline bool pause_for(Duration time, const std::stop_token& stop) {
  std::mutex mutex;
  std::unique_lock lock(mutex);
  std::condition_variable_any().wait_for(lock, stop, time, [] { return false; });
  return !stop.stop_requested();
}

}  // namespace paceline::monitor
