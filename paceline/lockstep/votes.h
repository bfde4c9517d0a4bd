#pragma once

#include <span>

#include "paceline/protocol/messages.h"

namespace paceline::lockstep {

// The vote of a worker whose vector counts in an exchange.
struct Ballot {
  protocol::Vote vote;
  double weight = 0;  // From the worker's Offer.
};

// Returns the tally for a Commit. It does not depend on the order of the ballots, and it is valid
// on the wire if they are. Without weight a worker votes only on the seeds and on the schedule's
// value.
protocol::Tally tally(std::span<const Ballot> ballots);

}  // namespace paceline::lockstep
