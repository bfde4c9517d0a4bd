#pragma once

#include <chrono>

#include "paceline/base/mutex.h"

namespace paceline {

// Replaces Condition::wait(), which needs a newer libstdc++ than Rocky 9 has. It too may return
// without a notification, so call it in a loop.
inline void wait_on(Condition& condition, Mutex& mutex) PACELINE_REQUIRES(mutex) {
  condition.wait_for(mutex, std::chrono::hours(1));
}

}  // namespace paceline
