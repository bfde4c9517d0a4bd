#pragma once

#include <string_view>

#include "paceline/lockstep/planner/planner_input.h"

// This file chooses how a script trains: with which workers, shares and compression.
//
// Invariants: (1) a plan has a worker, and only candidates have shares; (2) its shares add up to
// its steps' batches; (3) several workers merge if, and only if, the user asks.
namespace paceline::core::lockstep {

// Returns the plan that learns soonest. It keeps `current` unless another one is clearly better. It
// returns null if the workers together cannot compute a batch.
std::optional<Plan> choose(const PlannerInput& input, std::span<const Candidate> candidates,
                           const Plan& current);

// Like choose(), but the plan includes each worker that keeps up, even if fewer would be faster.
std::optional<Plan> choose_together(const PlannerInput& input,
                                    std::span<const Candidate> candidates);

// Returns how many times as fast as `current` the steps would be with --merge. Returns null unless
// the links are too slow for synchronous steps, and merges would clearly help.
std::optional<double> gain_of_merging(PlannerInput input, std::span<const Candidate> candidates,
                                      const Plan& current);

// Says whether the links let whole batches under ElasticBSP clearly beat the fastest worker alone.
bool links_allow_policy(const PlannerInput& input, std::span<const Candidate> candidates);

// The text of explain() if one worker trains alone because of the network.
inline constexpr std::string_view kNetworkObstacle =
    "a larger batch or a faster network would help";

// Says in one sentence what the plan is, and why. `candidates` include those that are idle.
std::string explain(const PlannerInput& input, std::span<const Candidate> candidates,
                    const Plan& plan);

}  // namespace paceline::core::lockstep
