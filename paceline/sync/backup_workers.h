#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// Backup workers: BSP whose barrier does not wait for the `spare` slowest workers. A push that
// comes after its barrier is dropped, and its worker goes on in the running superstep.
//
// Source: Chen et al., "Revisiting Distributed Synchronous SGD", 2016 (arXiv 1604.00981).
// Deviation: workers come and go. What a worker pushed before it left counts at the barrier.
//
// Invariants:
//   (1) an update holds pushes of one superstep, all computed from the version that it began with;
//   (2) the barrier falls as soon as all but `spare` of the workers that are in wait for it, also
//       when that is because a worker leaves.
// Cost: O(log n) a push, O(n) a barrier.
class BackupWorkers final : public PolicyBase {
 public:
  explicit BackupWorkers(std::uint32_t spare) : spare_(spare) {}
  std::string spec() const override;
  bool drops_late_pushes() const override { return true; }
  bool is_asynchronous() const override { return false; }

 private:
  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId worker, Time now) override;

  Decision close_if_due(std::string reason);

  std::uint32_t spare_;
  std::map<WorkerId, std::uint64_t> began_;  // workers that are in: superstep of the running step
  std::set<WorkerId> waiting_;
  std::set<PushId> pushes_;  // of this superstep, also of workers that have left since
};

}  // namespace paceline::sync
