#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "paceline/parameter_server/coordinator/run_state.h"
#include "paceline/parameter_server/coordinator/samples/assignment.h"

namespace paceline::parameter_server {

// Supplies each worker with the samples of its next step, and with those that it reads ahead.
//
// Invariant: a worker uses its samples in order, so a push stands for the first ones.
class Leases {
 public:
  Leases(const Strategy& strategy, const Roster& roster, Assignment& assignment,
         std::map<WorkerId, WorkerLease> workers);
  void resize(std::uint32_t workers) { workers_.resize(workers); }

  WorkerLease& operator[](WorkerId worker) { return workers_[worker.value]; }
  const WorkerLease& operator[](WorkerId worker) const { return workers_[worker.value]; }
  protocol::Lease message_for(WorkerId worker) const;

  // The run has new groups. Each worker's leases name the code until it has pushed under it.
  void recode();

  // Leases the samples that the worker lacks. False: it has none.
  bool supply(WorkerId worker);
  // Whether the worker would get a step if it were released now.
  bool has_step_for(WorkerId worker) const;
  bool has_begun_steps() const;  // Whether some worker has begun a step before its release.
  // Moves the samples that a complete push names from its worker's stream into the push.
  void take_pushed(PendingPush& push, const protocol::Held& held);
  // Returns the worker's samples to the ledger. False: it had none.
  bool take_back(WorkerId worker);
  void take_back_outdated(WorkerId worker);  // The worker has not begun its next step.

 private:
  const Strategy& strategy_;
  const Roster& roster_;
  Assignment& assignment_;
  std::vector<WorkerLease> workers_;
  bool is_recoded_ = false;
};

}  // namespace paceline::parameter_server
