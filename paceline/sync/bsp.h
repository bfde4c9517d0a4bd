#pragma once

#include <algorithm>
#include <cstddef>
#include <set>
#include <string>
#include <vector>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// A gradient of old parameters may point the wrong way. BSP never applies one, so it trains like
// one machine with a larger batch. The price is that each superstep lasts as long as its slowest
// worker. The other policies try to lower this price.
//
// Bulk Synchronous Parallel: a superstep is a list of batches, one for each worker. When all
// batches are computed, the mean of their gradients is one update. Every worker starts the next
// superstep from that update.
//
// Source: Valiant, "A Bridging Model for Parallel Computation", CACM 1990.
// Deviation: workers come and go. While a worker is away, the others compute its batch too. So a
// worker that dies and returns changes no superstep.
//
// Invariants:
//   (1) a superstep has one batch for each worker that is in the run or may come back. It also
//       keeps the batches that it gave to workers that have since left for good;
//   (2) a worker starts only if a batch is missing, which means nobody has pushed or computes it;
//   (3) if a batch is missing, nobody waits: the waiting worker with the lowest id takes it;
//   (4) the barrier happens when no batch is missing and nobody computes. Its update holds every
//       push of the superstep. Nothing is applied between barriers;
//   (5) if the last worker in the run leaves for good, the barrier applies the pushes so far.
// The caller decides who computes which batch. It must give out returned batches first.
// Cost: O(log n) per event, O(n log n) per barrier.
class BSP final : public PolicyBase {
 public:
  std::string spec() const override { return "bsp"; }
  bool applies_whole_supersteps() const override { return true; }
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
  std::set<WorkerId> away_;     // Workers that may come back.
  std::vector<PushId> pushes_;  // of this superstep
};

}  // namespace paceline::sync
