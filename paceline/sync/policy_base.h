#pragma once

#include <optional>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/worker_table.h"
#include "paceline/sync/policy.h"

namespace paceline::sync {

// Every policy derives from this class. It ignores events that make no sense and checks each
// decision, so a policy only implements its own rule.
//
// It guarantees to a policy:
//   (1) a worker joins only when it is out of the run, and pushes only when it was released;
//   (2) each push is newer (incarnation, then step) than all earlier ones of the same worker;
//   (3) time never goes back and stays in [0, kLatest], so a policy may add a prediction to it.
// It demands of each decision:
//   (4) it has a reason;
//   (5) each push is applied or dropped once; an update holds at least one push, sorted by PushId;
//   (6) it releases only waiting workers that are in the run. It cancels only released workers.
// Cost: O(1) per worker or push that an event or decision names. Memory: one entry per worker id.
class PolicyBase : public SyncPolicy {
 public:
  struct Answer {
    Decision decision;
    Status status;  // An error says what the decision breaks. Do not use the policy after that.
  };

  // Aborts if the decision breaks (4) to (6): a live run must not go on with a broken policy.
  Decision step(const Event& event) final;
  // Returns the error instead of aborting, for tests and for policies in a language with
  // exceptions.
  Answer try_step(const Event& event);

  std::uint64_t superstep() const final { return superstep_; }

  // Returns an error if the policy is stuck: all workers wait, or pushes wait for an update that no
  // worker is left to complete.
  Status check_progress();

  struct Worker {
    bool in = false;
    bool released = false;
    bool away = false;              // The worker is out, but the policy reserves its slot.
    bool begins_next = false;       // Pushed::begins_next of its newest push.
    std::optional<PushId> newest;   // its newest push
    std::vector<PushId> undecided;  // neither applied nor dropped yet
  };
  const Worker* find(WorkerId worker) const { return workers_.find(worker); }

 protected:
  // Each decision must give a reason.
  virtual Decision joined(WorkerId worker, Time now) = 0;
  virtual Decision pushed(const PushId& push, Time now) = 0;
  virtual Decision left(WorkerId worker, Time now) = 0;

  // Tells a policy that reserves slots that the worker is gone but may return. joined() follows
  // when the worker is back, or left() when the run gives it up.
  virtual Decision away(WorkerId worker, Time now) { return left(worker, now); }

  std::uint64_t superstep_ = 1;  // A policy with supersteps keeps this up to date.

 private:
  // These return nothing if the event makes no sense.
  std::optional<Decision> accept(const Joined& event, Time now);
  std::optional<Decision> accept(const Pushed& event, Time now);
  std::optional<Decision> accept(const Left& event, Time now);
  std::optional<Decision> accept(const Resumed& event, Time now);
  Status carry_out(const Decision& decision);
  Status decide(const PushId& push, const char* how);

  Time now_{};
  bool has_begun_ = false;  // The policy has accepted an event.
  WorkerTable<Worker> workers_;
};

}  // namespace paceline::sync
