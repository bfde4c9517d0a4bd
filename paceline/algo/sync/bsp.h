#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <set>
#include <string>
#include <vector>

#include "paceline/algo/sync/policy_base.h"

namespace paceline::sync {

// Bulk Synchronous Parallel: a superstep is a list of batches, one for each worker. When all are
// computed, their mean is one update, and everybody starts the next superstep from it.
//
// Source: Valiant, "A Bridging Model for Parallel Computation", CACM 1990.
// Deviation: workers come and go. While a worker is away, the others compute its batch too, so that
// a death which is repaired changes no superstep.
//
// Invariants:
//   (1) a superstep has as many batches as there are workers that are in or may come back, and
//   keeps
//       those that were given out to workers that have left for good since;
//   (2) a worker starts only if a batch is missing: one that nobody has pushed or computes now;
//   (3) if a batch is missing, nobody waits: the waiting worker with the lowest id takes it;
//   (4) the barrier falls when no batch is missing and nobody computes. Its update holds every push
//       of the superstep. Nothing is applied between barriers;
//   (5) if the last worker that is in leaves for good, the barrier falls with the pushes so far.
// Who computes which batch is up to the caller: it must give out those that came back first.
// Cost: O(log n) an event, O(n log n) a barrier.
class BSP final : public PolicyBase {
 public:
  std::string spec() const override { return "bsp"; }
  bool reserves_slots() const override { return true; }

 private:
  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId worker, Time now) override;
  Decision away(WorkerId worker, Time now) override;

  std::size_t given_out() const { return pushes_.size() + computing_.size(); }
  std::size_t batches() const {
    return std::max(given_out(), computing_.size() + waiting_.size() + away_.size());
  }
  std::string progress() const;
  Decision go_on(std::string reason);
  Decision make_barrier();

  std::set<WorkerId> computing_;
  std::set<WorkerId> waiting_;
  std::set<WorkerId> away_;     // may come back
  std::vector<PushId> pushes_;  // of this superstep
};

}  // namespace paceline::sync
