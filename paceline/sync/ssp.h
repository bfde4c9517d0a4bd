#pragma once

#include <set>
#include <string>
#include <utility>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// Under BSP each short delay stops all workers, and under ASP a gradient may be arbitrarily stale.
// SSP absorbs short delays, and still bounds the staleness. It does not help against a worker that
// is always slow: once the others reach the bound, they run at that worker's pace.
//
// Stale Synchronous Parallel: each push is applied at once. A worker waits while it is more than
// `staleness` steps ahead of the slowest one.
//
// Source: Ho et al., "More Effective Distributed ML via a Stale Synchronous Parallel Parameter
// Server", NIPS 2013, section 2. The bound counts steps, as line 8 of DSSP's Algorithm 1 does.
// Deviation: workers come and go. A worker that joins starts at the slowest clock; one that left no
// longer counts.
//
// Invariants for every worker in the run (its clock counts its pushes):
//   (1) clock <= least clock + staleness + 1;
//   (2) it is released if and only if clock <= least clock + staleness;
//   (3) between its release and its push, at most (n - 1)(2 staleness + 1) updates are applied.
// With staleness 0 workers wait as under BSP, but each push is applied on its own.
// Cost: O(log n) per event, and O(log n) for each worker that the event releases.
class SSP : public PolicyBase {
 public:
  explicit SSP(Step staleness) : staleness_(staleness) {}
  std::string spec() const override;
  bool allows_merging() const override { return true; }

 protected:
  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId worker, Time now) final;

  // LiteralDSSP overrides these two. May a worker that has just pushed go on, at any clock?
  virtual bool runs_ahead(WorkerId, std::string& /*why*/) { return false; }
  virtual std::string bound() const;

  Step staleness() const { return staleness_; }
  Step gap(WorkerId worker) const { return *clocks_.find(worker) - order_.begin()->first; }
  // Returns the workers sorted by clock, then id. It is not empty while a worker is in the run.
  const std::set<std::pair<Step, WorkerId>>& order() const { return order_; }

 private:
  void release_held(Decision& decision);

  Step staleness_;
  WorkerTable<Step> clocks_;
  std::set<std::pair<Step, WorkerId>> order_;  // all workers in the run
  std::set<std::pair<Step, WorkerId>> held_;   // the workers that wait
};

}  // namespace paceline::sync
