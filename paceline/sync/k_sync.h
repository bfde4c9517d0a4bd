#pragma once

#include <cstdint>
#include <set>
#include <string>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// K-sync: each superstep takes the first K gradients. Workers that have not pushed by then are
// cancelled, give their samples back, and join the next superstep.
//
// Source: Dutta et al., "Slow and Stale Gradients Can Win the Race", AISTATS 2018 (arXiv
// 1803.01113).
// Deviation: workers come and go. With fewer than K workers the barrier waits for all of them.
//
// Invariants:
//   (1) an update holds pushes of one superstep, all computed from the version that it began with;
//   (2) the barrier happens as soon as K pushes have arrived or all workers in the run have pushed.
//       A worker that leaves can also cause this;
//   (3) after a barrier, no worker computes from an older version. The policy releases the workers
//       that waited and cancels the others.
// Cost: O(log n) per push, O(n) per barrier.
class KSync final : public PolicyBase {
 public:
  explicit KSync(std::uint32_t k) : k_(k) {}  // k: >= 1
  std::string spec() const override;
  bool is_asynchronous() const override { return false; }

 private:
  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId worker, Time now) override;

  Decision close_if_due(std::string reason);

  std::uint32_t k_;
  std::set<WorkerId> computing_;
  std::set<WorkerId> waiting_;
  std::set<PushId> pushes_;  // of this superstep, also of workers that have left since
};

}  // namespace paceline::sync
