#include "paceline/parameter_server/coordinator/guard/instability.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <limits>

namespace paceline::parameter_server {
namespace {

constexpr double kToleratedExcess = 2;  // A smaller excess lowers the evidence.
constexpr double kMinEvidence = 0.1;    // Evidence after any push above the means.
constexpr double kUnstableEvidence = 12;
constexpr double kMeanSteps = 20;  // Memory of the moving means.

// Returns the factor by which the push exceeds the means. Near a minimum, the loss grows with the
// square of the norm. Without a loss, the norm must grow much further.
double excess_of(const Observation& push, const protocol::GuardState& state) {
  const double growth = *push.norm / state.norm;
  if (!push.loss || state.loss == 0) return std::sqrt(growth);
  return std::min(growth * growth, 1 + (*push.loss - state.loss) / std::abs(state.loss));
}

// A push adds at most 1, so a few spikes are never enough. One hard batch may have many parts, so
// a step adds at most 2.
double next_evidence(double evidence, double excess, double share) {
  const double weight = std::min(2 * share, 1.0);
  if (excess < 1) {
    const double halved = evidence * std::exp2(-weight);
    return halved < kMinEvidence ? 0 : halved;
  }
  const double gain = std::min(std::log(excess / kToleratedExcess), 1.0);
  return std::max(evidence + weight * gain, kMinEvidence);
}

// The mean follows slowly while there is evidence. Otherwise it would follow an oscillation.
void add_to_mean(double& mean, std::uint64_t& count, double value, double share, double evidence) {
  constexpr double kMaxRise = 9;  // In multiples of the mean. It limits the effect of a spike.
  constexpr double kLargest = std::numeric_limits<float>::max();
  constexpr double kSlowdown = 4;
  value = std::clamp(value, -kLargest, kLargest);
  if (count++ == 0 || mean == 0) {
    mean = value;
    return;
  }
  const double rate = std::max(1 / static_cast<double>(count), share / kMeanSteps);
  mean += rate / (1 + kSlowdown * evidence) * std::min(value - mean, kMaxRise * std::abs(mean));
}

}  // namespace

void observe(protocol::GuardState& state, const Observation& push) {
  if (!push.norm) {  // Either an overflow has ended the growth, or a sample is broken.
    if (state.evidence >= 1) state.evidence = std::min(2 * state.evidence, kUnstableEvidence);
    return;
  }
  if (*push.norm <= 0) return;  // The script has skipped its step.
  if (state.norm > 0) {
    state.evidence = std::min(next_evidence(state.evidence, excess_of(push, state), push.share),
                              kUnstableEvidence);
  }
  add_to_mean(state.norm, state.norms, *push.norm, push.share, state.evidence);
  if (push.loss) add_to_mean(state.loss, state.losses, *push.loss, push.share, state.evidence);
}

bool is_calm(const protocol::GuardState& state) { return state.evidence == 0; }

bool is_unstable(const protocol::GuardState& state) { return state.evidence >= kUnstableEvidence; }

}  // namespace paceline::parameter_server
