#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>

#include "paceline/base/result.h"
#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// Tests a policy with random conversations: one to five workers join, push, die, return and leave,
// about `events` events in all. The same seed gives the same conversations.
//
// For any sequence of events, the contract demands:
//   (1) PolicyBase accepts each decision (policy_base.h);
//   (2) while a worker is in the run, some worker may push. When all workers have left for good, no
//       push waits;
//   (3) the same events give the same decisions;
//   (4) if all released workers keep pushing, every worker makes progress.
//
// `make` must return a fresh policy each time. The error names the broken rule and shows the
// shortest conversation found that breaks it.
Status check_contract(const std::function<std::unique_ptr<PolicyBase>()>& make,
                      std::uint64_t seed = 1, std::size_t events = 20'000);

}  // namespace paceline::sync
