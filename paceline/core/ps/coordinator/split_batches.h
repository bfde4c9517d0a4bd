#pragma once

#include <memory>

#include "paceline/core/outbox.h"
#include "paceline/core/ps/coordinator/assignment.h"

namespace paceline::core::ps {

struct SplitParts {
  const CoordinatorOptions& options;
  Outbox& out;
  const Strategy& strategy;
  const Roster& roster;
  Ledger& ledger;
  RunStats& stats;  // The assignment keeps `split` and the workers' shares up to date.
};

// This assignment divides each batch among the workers so that they end together
// (algo/sync/shares.h). The policy is bsp, so a round of all workers makes one update. A worker
// that is not measured yet gets a small part. A worker that would delay the others sits out, and is
// measured again later.
//
// Invariants:
//   (1) a round leases at most one batch for each of its steps, and the lowest free samples first;
//   (2) the shares change only between two rounds.
// All references must outlive the result.
std::unique_ptr<Assignment> make_split_batches(SplitParts parts);

}  // namespace paceline::core::ps
