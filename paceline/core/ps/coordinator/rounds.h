#pragma once

#include <cstdint>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/core/ps/coordinator/assignment.h"
#include "paceline/core/ps/coordinator/run_state.h"

namespace paceline::core::ps {

// Keeps each worker supplied with samples, and tells it how long its rounds are. A round is what a
// worker does between a release and a push. It has one step, or a fixed number of local steps, or
// it is open and lasts until the coordinator flushes it.
//
// Invariants:
//   (1) a worker uses its samples in order, so a push stands for the first ones;
//   (2) in an open round a worker has samples for about half a second, or is flushed;
//   (3) a worker has one round in the background at most.
class Rounds {
 public:
  struct Parts {
    const CoordinatorOptions& options;
    Outbox& out;
    const Strategy& strategy;
    const Roster& roster;
    const WorkerSlots& slots;
    const Ledger& ledger;
    Assignment& assignment;
    const RunStats& stats;  // It has the time of each worker's last step.
  };
  Rounds(Parts parts, std::map<WorkerId, WorkerRounds> workers);
  void resize(std::uint32_t workers) { workers_.resize(workers); }

  WorkerRounds& operator[](WorkerId worker) { return workers_[worker.value]; }
  const WorkerRounds& operator[](WorkerId worker) const { return workers_[worker.value]; }
  // The worker owes a push, or may have begun a round in the background.
  bool is_in_round(WorkerId worker) const;

  bool has_more_for(WorkerId worker) const;  // The ledger has samples that it may get.
  // How long the worker can compute after a push before it needs the merged model.
  Duration background_time(WorkerId worker) const;

  // Leases the samples of the worker's next round. False: it has none.
  bool supply(WorkerId worker);
  // The worker is released, and has samples.
  void begin(WorkerId worker);
  // Offers the round after the current one, so that the worker computes while its push and the
  // merged model travel.
  void offer_next(WorkerId worker);
  // Tops up an open round, or flushes it if no samples are left. True: the worker needs a new
  // lease.
  bool top_up(WorkerId worker);
  // The same after a time in which the worker could get no samples.
  void resume(WorkerId worker);
  // The worker is to end the step that it is in, and push.
  void flush(WorkerId worker);
  // The same for all its rounds, because the run ends.
  void flush_all(WorkerId worker);

  // Moves the samples that a complete push names from its worker's stream into the push.
  void take_pushed(PendingPush& push, const protocol::Held& held);
  // Returns the worker's samples to the ledger, and withdraws its next round. False: it had none.
  bool take_back(WorkerId worker);

  void send_lease(WorkerId worker);  // of its newest round
  void repeat_flush(WorkerId worker);
  // Sends again all that the worker must know of its rounds from that step on.
  void repeat(WorkerId worker, Step from);

  // The most local steps that "auto" may choose now.
  std::uint64_t max_local_steps() const;

 private:
  void lease(WorkerId worker, std::uint64_t count);
  std::uint64_t round_length(WorkerId worker, std::uint64_t after) const;
  bool is_far_ahead() const;
  void send_lease(WorkerId worker, protocol::Round round);

  const CoordinatorOptions& options_;
  Outbox& out_;
  const Strategy& strategy_;
  const Roster& roster_;
  const WorkerSlots& slots_;
  const Ledger& ledger_;
  Assignment& assignment_;
  const RunStats& stats_;
  std::vector<WorkerRounds> workers_;
};

}  // namespace paceline::core::ps
