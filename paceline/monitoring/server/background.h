#pragma once

#include <system_error>
#include <thread>
#include <utility>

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

}  // namespace paceline::monitoring
