#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// A quorum barrier (the registry's `backup`): it does not wait for the last `spare` workers.
// A push that arrives after its barrier is dropped, and its worker continues in the current
// superstep.
//
// Source: Chen et al., "Revisiting Distributed Synchronous SGD", 2016 (arXiv 1604.00981).
// Deviation: the paper fixes the set of workers. Here they can join and leave, and a push that
// completed before its worker left counts at the barrier.
//
// Invariants:
//   (1) an update holds pushes of one superstep, all computed on that superstep's initial weights;
//   (2) the barrier opens as soon as all but `spare` of the current workers are waiting, even if
//       that happens because a worker leaves.
// Cost: O(log n) per push, O(n) per barrier.
class Quorum final : public PolicyBase {
 public:
  explicit Quorum(std::uint32_t spare) : spare_(spare) {}
  std::string spec() const override;

 private:
  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId worker, Time now) override;

  Decision close_if_due(std::string reason);

  std::uint32_t spare_;
  std::uint64_t superstep_ = 1;
  std::map<WorkerId, std::uint64_t> began_;  // Superstep of each member's running step.
  std::set<WorkerId> waiting_;
  std::set<PushId> pushes_;  // Pushes of this superstep, also from workers that have left.
};

}  // namespace paceline::sync
