#pragma once

#include <cstdint>
#include <string>
#include <variant>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"

// Unequal workers force a choice. Waiting for all of them wastes the time of the fast ones, and
// never waiting applies gradients of old parameters. Each policy is one answer to this choice. It
// sees only the four events below, and no tensor, sample or message. So a policy stays about as
// short as its paper's algorithm, and a test can drive it with a list of events.
namespace paceline::sync {

// A worker joins or rejoins the run.
struct Joined {
  WorkerId worker;
  bool operator==(const Joined&) const = default;
};

// Every server holds this gradient.
struct Pushed {
  PushId push;
  // The worker has begun its next step, on the weights of this one. See allows_lookahead().
  bool begins_next = false;
  bool operator==(const Pushed&) const = default;
};

// A worker is gone or late, or there is not a batch left for it. A gradient that it pushed before
// still counts.
struct Left {
  WorkerId worker;
  // If true, the worker's process may restart, and then Joined follows. If the run gives the worker
  // up instead, a second, final Left follows.
  bool may_return = false;
  bool operator==(const Left&) const = default;
};

// The run continues from a checkpoint or under a new coordinator. This event comes before the first
// worker joins.
struct Resumed {
  std::uint64_t superstep = 1;
  bool operator==(const Resumed&) const = default;
};

struct Event {
  Time now{};  // The caller sets the time. A policy never reads a clock.
  std::variant<Joined, Pushed, Left, Resumed> what;
  bool operator==(const Event&) const = default;
};

// An update applies one push or the mean of several. The pushes are sorted by PushId.
struct Apply {
  std::vector<PushId> pushes;
  bool operator==(const Apply&) const = default;
};

// Lists what the caller must do now, in this order.
struct Decision {
  std::vector<Apply> apply;       // each becomes the next version, on every server
  std::vector<PushId> drop;       // never applied; their workers are told
  std::vector<WorkerId> cancel;   // sorted; they must stop their step (see below)
  std::vector<WorkerId> release;  // sorted; they may start their next step from the newest version
  std::string reason;             // for people. Empty: nothing was decided
  // A policy that plans a superstep lists the pushes that each of its workers is still to make, by
  // worker id. The caller only records the plan.
  std::vector<std::uint32_t> plan;
  bool operator==(const Decision&) const = default;
};

// A policy decides when a worker may start its next step and which gradients are applied. It is a
// pure state machine: the same events give the same decisions, on any machine, live or simulated.
//
// A worker pushes one gradient for each release. Cancelling a worker ends its release. The worker
// is then out of the run, as after Left. It gives its samples back, and returns with Joined when it
// has answered.
//
// Any event may come at any time. An event that makes no sense (a push without a release, a second
// Joined) changes nothing and gives an empty decision.
class SyncPolicy {
 public:
  virtual ~SyncPolicy() = default;
  virtual std::string spec() const = 0;  // as the registry parses it: "ssp:3"
  virtual Decision step(const Event& event) = 0;
  // Number of the current superstep. A checkpoint keeps nothing else, because the workers may
  // change.
  virtual std::uint64_t superstep() const { return 1; }
  // Does it reserve the slot of a worker that may return, so that others compute its batches?
  virtual bool reserves_slots() const { return false; }
  // May it drop a push that was computed before the last update?
  virtual bool drops_late_pushes() const { return false; }
  // May the run cancel a step that is far overdue? The policy then gets Left, and later Joined.
  virtual bool allows_takeovers() const { return false; }
  // May this worker, which it has just released, begin a further step before its next release? Its
  // push then says whether it has. The next gradient is older by one step in that case.
  virtual bool allows_lookahead(WorkerId /*worker*/) const { return false; }
  // May the run make one update of several that the policy has ordered, because the servers are
  // busy (ADR 40)? A released worker then gets newer weights than the policy assumes. Such a policy
  // must not drop or cancel anything.
  virtual bool allows_merging() const { return false; }
  // Is each update the mean over all samples of its superstep? Then a superstep can be one batch of
  // a script, and the run makes the steps of one machine.
  virtual bool applies_whole_supersteps() const { return false; }
  // May it apply a push that was computed before the last update?
  virtual bool is_asynchronous() const { return !applies_whole_supersteps(); }
};

}  // namespace paceline::sync
