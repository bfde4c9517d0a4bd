#pragma once

#include <cstdint>
#include <map>
#include <span>

#include "paceline/core/lockstep/coordinator/run_state.h"

namespace paceline::core::lockstep {

// A script's first passes may take minutes, for example under torch.compile. In a shared step they
// would hold up the others, and in a replay the journal would overflow. So a newcomer first
// computes two small parts that change nothing. The second size makes a compiler accept all sizes.
//
// Invariants: (1) nobody waits for a warm-up; (2) a worker gets at most one on each link.
class WarmUps {
 public:
  WarmUps(const RunState& run, const Job& job) : run_(run), job_(job) {}

  // Call it at a barrier. True: some workers of the plan are busy now.
  bool begin(const Plan& plan, std::span<const Candidate> candidates, std::uint64_t step);
  void take(WorkerId worker, const protocol::Sketch& sketch);
  void forget(WorkerId worker) { deadlines_.erase(worker); }
  bool is_busy(WorkerId worker) const;
  bool cancel();  // Frees the busy workers for training. False: there are none.

 private:
  protocol::Audit order_for(WorkerId worker) const;

  const RunState& run_;
  const Job& job_;
  std::map<WorkerId, Time> deadlines_;  // A warm worker's deadline has passed.
};

}  // namespace paceline::core::lockstep
