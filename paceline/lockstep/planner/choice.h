#pragma once

#include <string_view>

#include "paceline/lockstep/planner/planner_input.h"

// This file chooses how a script trains: with which workers, shares and compression.
//
// Invariants: (1) a plan has a worker, and only candidates have shares; (2) its shares add up to
// its steps' batches; (3) several workers merge if, and only if, the user asks; (4) the main worker
// has a share if it is a candidate.
namespace paceline::lockstep {

// Returns the plan that learns soonest. It keeps `current` unless another one is clearly better. It
// returns null if the workers cannot compute a batch that way.
std::optional<Plan> choose(const PlannerInput& input, std::span<const Candidate> candidates,
                           const Plan& current);

// Like choose(), but the plan includes each worker that keeps up, even if fewer would be faster.
std::optional<Plan> choose_together(const PlannerInput& input,
                                    std::span<const Candidate> candidates);

// The text of explain() if one worker trains alone because of the network.
inline constexpr std::string_view kNetworkObstacle =
    "a larger batch or a faster network would help";

// The first hint if the samples of a batch affect each other. Most such recipes were made for DDP.
inline constexpr std::string_view kCoupledSamplesHint =
    "With --split-batches on, the workers split it as DDP does, which suits mixup but changes the "
    "training";

// The first words of the hint if workers are idle because the batch cannot be divided.
inline constexpr std::string_view kWholeBatchHint = "To use all workers, ";

// Returns the rest of that hint. It names only options that this script can run with.
std::string way_to_share(const protocol::Enroll& script, const UserChoices& user,
                         bool suits_servers);

// Says in one sentence what the plan is, and why. `candidates` include those that are idle.
std::string explain(const PlannerInput& input, std::span<const Candidate> candidates,
                    const Plan& plan);

}  // namespace paceline::lockstep
