#pragma once

#include <algorithm>
#include <cstdint>
#include <random>

#include "paceline/base/random.h"
#include "paceline/base/time.h"

namespace paceline::net {

// Chooses the pause before the next dial. The pause grows with the age of the outage, so the dials
// thin out exponentially, and a short outage ends with a short pause. Jitter separates the
// peers that have lost their links at the same moment.
class DialBackoff {
 public:
  DialBackoff(Duration first, Duration max) : first_(first), max_(std::max(first, max)) {}

  // A process that misses many peers dials each one less often. Otherwise the handshakes of all
  // workers with all servers slow each other down until all of them time out, again and again.
  Duration pause(Duration outage, std::int64_t missing_peers = 1) {
    const std::int64_t stretch = std::clamp<std::int64_t>(missing_peers / 3, 1, kMaxStretch);
    const Duration limit = stretch * std::min(first_ + outage / 8, max_);
    return Duration{rng_.between(limit.count() / 2, limit.count())};
  }

 private:
  static constexpr std::int64_t kMaxStretch = 12;

  Duration first_;
  Duration max_;
  Rng rng_{std::random_device{}()};
};

}  // namespace paceline::net
