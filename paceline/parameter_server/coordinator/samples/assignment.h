#pragma once

#include <algorithm>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"
#include "paceline/parameter_server/coordinator/membership/worker_slots.h"
#include "paceline/parameter_server/coordinator/push_tracker.h"
#include "paceline/parameter_server/coordinator/samples/leased_samples.h"

// A push may stand for a whole batch, a part of one, or partitions that other workers compute too.
// That changes what a worker leases, how much its push weighs, and which samples an update settles.
// The three answers must fit together, or samples count twice. So one Assignment gives all three,
// and Training calls it in the same way for each kind of push.
namespace paceline::parameter_server {

class Leases;
class MainLoop;
class StepCosts;

// The weights of one update's pushes, for its protocol::Update.
struct Weights {
  std::uint64_t total = 0;
  std::uint64_t largest = 0;
  double share = 0;  // of a whole superstep; it may be above 1
  std::vector<std::uint64_t> each = {};
  double steps = 1;        // Optimizer steps for which a whole superstep stands.
  bool is_merged = false;  // The policy has ordered an update for each push (push_queue.h).

  void add(std::uint64_t weight) {
    each.push_back(weight);
    total += weight;
    largest = std::max(largest, weight);
  }
};

// What an update has done to the ledger.
struct Settlement {
  struct Applied {
    WorkerId worker;
    std::uint64_t samples = 0;
  };
  struct Skipped {
    PushId push;  // the second one that failed on the batch
    Batch batch;
  };
  std::vector<Applied> applied;
  std::vector<Skipped> skipped;
};

// Which worker computes which samples of the ledger. Without a gradient code each sample goes to
// one worker, in a batch of its own or in a part of a script's batch. With a code all workers get
// the same superstep, and the code picks their partitions.
class Assignment {
 public:
  virtual ~Assignment() = default;

  virtual std::uint64_t step_size() const = 0;  // Maximum number of samples in a worker's step.
  virtual std::uint32_t batches() const { return 1; }  // In a step. A code has several.
  // Returns the share of a batch's samples that each gradient of the worker covers.
  virtual double share_of(WorkerId) const { return 1; }
  // Returns the optimizer steps for which a superstep of that planned size stands.
  virtual double steps_in(std::uint64_t /*planned*/) const { return 1; }
  // Returns the optimizer steps for which these samples of such a superstep stand.
  double steps_of(std::uint64_t samples, std::uint64_t planned) const;
  // Whether a worker with this protocol::Join::reads_ahead has enough samples.
  virtual bool is_supplied(const LeasedSamples& samples, std::uint64_t reads_ahead) const {
    return samples.size() > reads_ahead;
  }
  virtual bool has_more_for(WorkerId worker) const = 0;

  // ---- a script's main loop (main_loop.h)
  // Whether the worker's next step waits for another worker.
  virtual bool must_wait(WorkerId) const { return false; }
  // Returns how many of the samples that the worker has read ahead it must give back before its
  // next step. These are the first ones of its lease.
  virtual std::uint64_t outdated_samples(WorkerId) const { return 0; }
  virtual bool may_cancel(WorkerId) const { return true; }
  virtual std::vector<Batch> stranded() const { return {}; }

  // The samples of one step, or fewer. Null: the ledger has none for this worker.
  virtual std::optional<Batch> lease(WorkerId worker) = 0;
  // No push of the worker that had these samples will be applied.
  virtual void give_back(std::span<const Batch> batches) = 0;

  // The policy applies these pushes. hold_back() takes out those that belong to another update, for
  // example because they must wait for the rest of their batch. take_complete() returns the next
  // such update that is ready, or nothing.
  virtual void hold_back(std::vector<PendingPush>&) {}
  virtual std::vector<PendingPush> take_complete() { return {}; }
  // Returns the pushes that wait for the main script, and ends their wait.
  virtual std::vector<PendingPush> take_early() { return {}; }

  // Both take the complete pushes of one update, in the update's order.
  virtual Weights weigh(std::span<const PendingPush> pushes) const = 0;
  virtual Settlement settle(std::span<const PendingPush> pushes) = 0;
};

// All references must outlive the assignment. The last three objects need not exist yet.
struct AssignmentParts {
  const CoordinatorOptions& options;
  const core::Outbox& out;
  const Strategy& strategy;
  const Roster& roster;
  const WorkerSlots& slots;
  const core::RunStats& stats;
  Ledger& ledger;
  const Leases& leases;
  const StepCosts& costs;
  const MainLoop& main;
};

// superstep: under a code, the samples that are leased.
std::unique_ptr<Assignment> make_assignment(const AssignmentParts& parts,
                                            std::optional<Batch> superstep);

}  // namespace paceline::parameter_server
