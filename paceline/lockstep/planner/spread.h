#pragma once

#include <optional>
#include <span>
#include <vector>

#include "paceline/lockstep/planner/planner_input.h"

// This file decides which aggregator owns how much of an exchange.
namespace paceline::lockstep {

struct Spread {
  protocol::Slicing slicing;
  std::vector<NodeId> owners;  // [slices]
  double seconds = 0;          // Duration of an exchange, estimated from the links.
};

// Returns the slices that keep the busiest link least busy. It returns null if the coordinator
// alone would be about as fast. Invariant: Layout::sliced() accepts the result.
std::optional<Spread> spread(const PlannerInput& input, std::span<const Candidate> workers,
                             Encoding encoding);

// Slices a gradient whose workers are all on the coordinator's host. The coordinator gets a few
// large buckets, which pass through shared memory. Returns null if they would be too small for it.
std::optional<Spread> within_host(const PlannerInput& input, Encoding encoding);

}  // namespace paceline::lockstep
