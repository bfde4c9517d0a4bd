#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"

namespace paceline::sync {

// A worker comes in, or comes back.
struct Joined {
  WorkerId worker;
  bool operator==(const Joined&) const = default;
};

// Every server holds this gradient.
struct Pushed {
  PushId push;
  bool operator==(const Pushed&) const = default;
};

// A worker is gone, or there is no batch left for it. A gradient that it pushed before still
// counts.
struct Left {
  WorkerId worker;
  // Its process may start again; then it comes back as Joined. If it is given up instead, it leaves
  // once more, for good.
  bool may_return = false;
  bool operator==(const Left&) const = default;
};

// Local steps, and only for a policy that flushes workers: the worker has made so many steps since
// its release.
struct Stepped {
  WorkerId worker;
  std::uint64_t steps = 0;
  Duration took{};  // the last one; 0: not known
  bool operator==(const Stepped&) const = default;
};

// The time has come that the policy asked for (SyncPolicy::wakes_at).
struct Waited {
  bool operator==(const Waited&) const = default;
};

// The same: from now on a round is to have so many local steps for each worker, on average.
struct Planned {
  std::uint64_t local_steps = 0;
  bool operator==(const Planned&) const = default;
};

// What a policy keeps in a checkpoint. It measures each worker anew, as they may be others.
struct State {
  std::uint64_t superstep = 1;  // or round: the number of the one that is not over
  Duration transfer{};          // of a push with local steps, the longest of late; 0: not known
  bool operator==(const State&) const = default;
};

// Before the first worker joins: the run goes on from a checkpoint, or after another coordinator.
struct Resumed {
  State state;
  bool operator==(const Resumed&) const = default;
};

struct Event {
  Time now{};  // from the caller: a policy never reads a clock
  std::variant<Joined, Pushed, Left, Stepped, Waited, Planned, Resumed> what;
  bool operator==(const Event&) const = default;
};

// One update: one push, or the mean of several, sorted by PushId.
struct Apply {
  std::vector<PushId> pushes;
  bool operator==(const Apply&) const = default;
};

// What the caller must do now, in this order.
struct Decision {
  std::vector<Apply> apply;       // each becomes the next version, on every server
  std::vector<PushId> drop;       // never applied; their workers are told
  std::vector<WorkerId> cancel;   // sorted; they must stop their step (see below)
  std::vector<WorkerId> flush;    // sorted; they end the local step that they are in, and push
  std::vector<WorkerId> release;  // sorted; they may start their next step from the newest version
  std::string reason;             // for people. Empty: nothing was decided
  // A policy that plans a superstep lists the pushes that each of its workers is still to make, by
  // worker id. The caller only records the plan.
  std::vector<std::uint32_t> plan;
  bool operator==(const Decision&) const = default;
};

// When may a worker start its next step, and which gradients are applied? A policy is a pure state
// machine: the same events give the same decisions, on any machine, live or simulated.
//
// A worker pushes once for each release: the gradient of one step, or, with local steps, what it
// has changed in several. Cancelling a worker ends its release: the worker is out, as after Left,
// gives its samples back, and comes back as Joined when it has answered.
//
// Any event may come at any time. An event that makes no sense (a push without a release, a second
// Joined) changes nothing and gives an empty decision.
class SyncPolicy {
 public:
  virtual ~SyncPolicy() = default;
  virtual std::string spec() const = 0;  // as the registry parses it: "ssp:3"
  virtual Decision step(const Event& event) = 0;
  virtual State state() const { return {}; }
  // Does it reserve the slot of a worker that may return, so that others compute its batches?
  virtual bool reserves_slots() const { return false; }
  // Does it ever cancel a worker?
  virtual bool cancels() const { return false; }
  // Does it drop a push that was computed before the last update?
  virtual bool drops_late_pushes() const { return false; }
  // With local steps: does a worker go on until it is flushed? Else it makes as many steps as the
  // run says, and pushes.
  virtual bool flushes() const { return false; }
  // As of the last event: when the policy wants to be told that it has Waited. Null: never.
  virtual std::optional<Time> wakes_at() const { return std::nullopt; }
};

}  // namespace paceline::sync
