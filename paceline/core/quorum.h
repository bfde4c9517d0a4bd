#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <set>

#include "paceline/core/machines.h"
#include "paceline/core/options.h"
#include "paceline/core/outbox.h"

// Machines need different times to start their scripts. If training began with the first ready
// worker, a short run could end before the others arrive. If it waited for all, one broken machine
// would block it. So the run counts the ready machines, and waits for a limited time. This quorum
// has nothing to do with the majority that elects a leader.
namespace paceline::core {

// Decides whether a run has the machines for its first step. Both coordinators ask it once their
// own workers are ready. Each `paceline join` counts as one machine.
//
// A machine is ready when at least one of its workers is ready, and all its others have ended.
//
// Invariant: the wait ends within the longer of the two limits in QuorumOptions. A quorum that was
// met stays met.
class Quorum {
 public:
  Quorum(QuorumOptions options, const Machines& machines)
      : options_(options), machines_(machines) {}

  void ended(WorkerId worker) { ended_.insert(worker); }  // Its process does not come back.
  void expect(WorkerId worker) { ended_.erase(worker); }  // A new host has its rank.
  void extend(Duration time);                             // Gives the machines more time.

  // Call it while no machine has a worker. Returns why the run must end, once the wait is too long.
  std::optional<Stop> await_workers(Outbox& out);
  // Returns true if training may begin. Otherwise it tells the user what the run waits for.
  bool is_met(Outbox& out, const std::function<bool(WorkerId)>& is_ready);
  // Set once too few machines have come in time.
  const std::optional<Stop>& failure() const { return failure_; }

 private:
  struct Count {
    std::uint32_t ready = 1;  // This host is ready.
    std::uint32_t starting = 0;
    std::uint32_t awaited = 0;  // The starting machines to which the grace period applies.
    bool operator==(const Count&) const = default;
  };
  Count count(const std::function<bool(WorkerId)>& is_ready) const;

  QuorumOptions options_;
  const Machines& machines_;
  std::set<WorkerId> ended_;
  std::optional<Time> empty_since_;
  std::optional<Time> since_;
  std::optional<Count> told_;
  Time told_at_{};
  bool is_met_ = false;
  std::optional<Stop> failure_;
};

}  // namespace paceline::core
