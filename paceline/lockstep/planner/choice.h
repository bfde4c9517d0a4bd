#pragma once

#include <string_view>

#include "paceline/lockstep/planner/situation.h"

// This file chooses how a script trains: with which workers, in which mode, and with which shares.
//
// Invariants: (1) a plan has a worker, and only candidates have shares; (2) without a code, its
// shares add up to its steps' batches.
namespace paceline::core::lockstep {

// Returns the plan that learns soonest. It keeps `current` unless another one is clearly better. It
// returns null if the workers together cannot compute a batch.
std::optional<Plan> choose(const Situation& situation, std::span<const Candidate> candidates,
                           const Plan& current);

// The text of explain() if one worker trains alone because of the network.
inline constexpr std::string_view kNetworkObstacle =
    "a larger batch or a faster network would help";

// Says in one sentence what the plan is, and why. `candidates` include those that sit out.
std::string explain(const Situation& situation, std::span<const Candidate> candidates,
                    const Plan& plan);

}  // namespace paceline::core::lockstep
