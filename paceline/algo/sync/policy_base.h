#pragma once

#include <optional>
#include <vector>

#include "paceline/algo/sync/policy.h"
#include "paceline/base/result.h"
#include "paceline/base/worker_table.h"

namespace paceline::sync {

// The base class of every policy. It ignores events that make no sense and checks each decision, so
// that a policy holds its own rule and nothing else.
//
// What it promises to a policy:
//   (1) a worker joins only when it is out, and pushes only when it was released;
//   (2) each push is newer (incarnation, then step) than all earlier ones of the same worker;
//   (3) time never goes back and stays in [0, kLatest], so a policy may add a prediction to it.
// What it demands of each decision:
//   (4) it has a reason, unless nothing is decided about a step or a wait;
//   (5) each push is applied or dropped once; an update holds at least one push, sorted by PushId;
//   (6) only workers that are in and wait are released; only released workers are cancelled, or
//       flushed, once.
// Cost: O(1) a worker or push that an event or decision names. Memory: one entry a worker id.
class PolicyBase : public SyncPolicy {
 public:
  struct Answer {
    Decision decision;
    Status status;  // An error says what the decision breaks. Do not use the policy after that.
  };

  // Aborts if the decision breaks (4) to (6): a live run must not go on with a broken policy.
  Decision step(const Event& event) final;
  // For policies under test, and for policies in a language that has exceptions.
  Answer try_step(const Event& event);

  State state() const final { return {superstep_, transfer_}; }

  // An error if no event can help any more: everybody waits, or nobody is left to complete an
  // update that pushes wait for.
  Status check_progress();

  struct Worker {
    bool in = false;
    bool released = false;
    bool away = false;              // out, but the policy reserves its slot
    bool flushed = false;           // since its release
    std::uint64_t steps = 0;        // local ones, since its release
    std::optional<PushId> newest;   // push
    std::vector<PushId> undecided;  // neither applied nor dropped yet
  };
  const Worker* find(WorkerId worker) const { return workers_.find(worker); }

 protected:
  // Each decision must give a reason.
  virtual Decision joined(WorkerId worker, Time now) = 0;
  virtual Decision pushed(const PushId& push, Time now) = 0;
  virtual Decision left(WorkerId worker, Time now) = 0;

  // For a policy that reserves slots: the worker is gone but may return. Later comes joined() when
  // it is back, or left() when it is given up.
  virtual Decision away(WorkerId worker, Time now) { return left(worker, now); }

  // For a policy that flushes workers. These may decide nothing. Each time there are more steps.
  virtual Decision stepped(const Stepped&, Time) { return {}; }
  virtual Decision waited(Time) { return {}; }
  virtual Decision planned(std::uint64_t) { return {}; }

  // As in State. A policy that has them keeps them up to date.
  std::uint64_t superstep_ = 1;
  Duration transfer_{};

 private:
  // Nothing if the event makes no sense.
  std::optional<Decision> accept(const Joined& event, Time now);
  std::optional<Decision> accept(const Pushed& event, Time now);
  std::optional<Decision> accept(const Left& event, Time now);
  std::optional<Decision> accept(const Stepped& event, Time now);
  std::optional<Decision> accept(const Waited& event, Time now);
  std::optional<Decision> accept(const Planned& event, Time now);
  std::optional<Decision> accept(const Resumed& event, Time now);
  Status carry_out(const Decision& decision);
  Status decide(const PushId& push, const char* how);

  Time now_{};
  bool has_begun_ = false;  // an event has made sense
  WorkerTable<Worker> workers_;
};

}  // namespace paceline::sync
