#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <vector>

#include "paceline/lockstep/exchange/exchange.h"
#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

// Bits per weight of a final merge, after which a script validates or saves the model.
inline constexpr double kFinalBits = 8.25;
inline constexpr double kMinBits = 8.25 / 120;  // The codec has the multiples of this.

// Seconds of a round in which one worker trains alone, unless one step takes longer.
inline constexpr double kAloneRound = 0.25;

// The kind of data that a round exchanges.
enum class Traffic : std::uint8_t { Nothing, Gradients, Merges };

inline Traffic traffic_of(protocol::Mode mode) {
  if (exchanges_gradients(mode)) return Traffic::Gradients;
  return merges(mode) ? Traffic::Merges : Traffic::Nothing;
}

// Who computes what in a round. The Activity says why (activity.h).
struct Plan {
  protocol::Mode mode = protocol::Mode::Alone;
  // Each worker's positions in a step. Only a main worker that cannot train has 0.
  std::map<WorkerId, std::uint64_t> shares;
  std::uint64_t steps = 1;  // Maximum number of steps in a round.
  Encoding encoding = {};
  double step_seconds = 0;
  double seconds_per_bit = 0;  // Time of a merge, for each bit a weight.
  double change_seconds = 0;   // Time for transfers and new sizes before the plan gains anything.

  std::vector<WorkerId> workers() const {
    std::vector<WorkerId> found;
    for (const auto& [worker, share] : shares) found.push_back(worker);
    return found;
  }
  bool trains(WorkerId worker) const { return shares.contains(worker) && shares.at(worker) > 0; }
  bool suits_collective() const { return mode == protocol::Mode::Synchronous; }
  // The same workers can go from one plan to the other without a barrier.
  bool continues(const Plan& other) const {
    return mode == other.mode &&
           std::ranges::equal(shares, other.shares,
                              [](const auto& a, const auto& b) { return a.first == b.first; });
  }
};

// Returns the bits of a merge that may take `seconds` longer than the plan's other ones.
inline double final_bits(const Plan& plan, double seconds) {
  const auto [compression, bits, final_bits] = plan.encoding;
  if (compression != Compression::Sparse) return 0;
  return std::min(kFinalBits, bits + seconds / std::max(plan.seconds_per_bit, 1e-12));
}

}  // namespace paceline::lockstep
