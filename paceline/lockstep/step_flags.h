#pragma once

#include <span>

#include "paceline/protocol/messages.h"

namespace paceline::lockstep {

// The flags of a worker whose vector counts in an exchange.
struct WeightedFlags {
  protocol::StepFlags flags;
  double weight = 0;  // From the worker's Offer.
};

// Reduces the flags for a Commit. The result does not depend on the order of the inputs, and is
// valid on the wire if they are. Without weight, only a worker's seeds and schedule value count.
protocol::ReducedFlags reduce_flags(std::span<const WeightedFlags> inputs);

}  // namespace paceline::lockstep
