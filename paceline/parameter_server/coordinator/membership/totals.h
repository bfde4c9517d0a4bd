#pragma once

#include "paceline/base/result.h"
#include "paceline/protocol/messages.h"

// The arithmetic of paceline.partitioned(data, totals=f) (ADR 33).
namespace paceline::parameter_server {

// Adds a partition's totals to `sums`, which stay sorted by name. A missing entry counts as 0.
// Fails if an entry has two forms, or if the sums no longer fit into a message.
Status add_totals(protocol::Totals& sums, const protocol::Totals& own);

// Fails unless the run's `sums` have each entry of a partition's totals, in the same form.
Status check_totals(const protocol::Totals& sums, const protocol::Totals& own);

}  // namespace paceline::parameter_server
