#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>

#include "paceline/algo/sync/policy_base.h"
#include "paceline/base/result.h"

namespace paceline::sync {

// Tests a policy with random conversations: one to five workers join, push, die, return and leave,
// about `events` events in all. The same seed asks the same.
//
// The contract, whatever events come:
//   (1) each decision is one that PolicyBase accepts (policy_base.h);
//   (2) while a worker is in, some worker may push. When all have left for good, no push waits;
//   (3) the same events give the same decisions;
//   (4) if all that are released push, and go on so, every worker gets on.
//
// make: must give a fresh policy each time.
// Error: what is broken, with the shortest conversation found that shows it.
Status check_contract(const std::function<std::unique_ptr<PolicyBase>()>& make,
                      std::uint64_t seed = 1, std::size_t events = 20'000);

}  // namespace paceline::sync
