#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <vector>

#include "paceline/parameter_server/coordinator/samples/assignment.h"

// An update passes over the whole model and the optimizer's state, however few samples it has. For
// a large model that can take longer than a worker's pass. If each push were an update, the pushes
// would queue at the servers, and further workers would only slow the run down. So they queue here
// instead, and those that have waited become one update, as in a database's group commit (ADR 40).
namespace paceline::parameter_server {

// What the policy has decided after one event.
struct PolicyAnswer {
  sync::Event event;
  sync::Decision decision;
};

// Keeps complete pushes from the policy while the servers are busy. To the rest of the coordinator,
// such a push is still on its way.
//
// Invariants:
//   (1) no push waits unless merges() is true;
//   (2) merged pushes stand for at most one optimizer step, so the update moves as far as their
//       own updates would;
//   (3) only overloaded servers wait for a further push. They do so for at most the time of an
//       update, and only once in vain for each pass and each transfer.
class PushQueue {
 public:
  // Shorter updates vanish in the other costs of a step, and in the noise of their measurement.
  static constexpr Duration kMinUpdateTime = std::chrono::milliseconds(5);

  // All references outlive the queue.
  struct Parts {
    const CoordinatorOptions& options;
    core::Outbox& out;
    const Strategy& strategy;
    const Assignment& assignment;
    const WorkerSlots& slots;
    PushTracker& pushes;
  };
  explicit PushQueue(const Parts& parts) : parts_(parts), update_times_(parts.options.servers) {}

  // ---- the servers
  void measured(std::uint32_t server, Duration update_time);
  void ordered(std::size_t updates);  // A decision with these updates is on its way to them.
  Duration update_time() const;       // Of the slowest server. 0 if it is below kMinUpdateTime.
  bool merges() const;
  // Whether the workers would push faster than the servers can make an update of each push.
  bool is_overloaded() const;

  // ---- a step
  void released(const PushId& push);
  void reported(const PushId& push, Duration pass);  // Its worker has sent the push.
  void add(const protocol::Held& held);              // All servers hold the push.

  // Returns the pushes that the policy should decide now, which are all still pending. If some must
  // wait, it returns none, and sets the timer Update.
  std::vector<protocol::Held> take_due();
  // Returns the policy's decisions about those pushes as one.
  static sync::Decision merge(std::span<const PolicyAnswer> answers);
  // Whether `decide` has several pushes because the policy wanted that, and not only by merging.
  static bool is_barrier(std::span<const PolicyAnswer> answers, const protocol::Decide& decide);
  // Takes the first push out of `pushes`, and all others that fit into the same update.
  std::vector<PendingPush> take_one_step(std::vector<PendingPush>& pushes) const;

 private:
  // The last step of a worker, and what it predicts for the next one.
  struct Step {
    PushId push;
    Time released{};
    std::optional<Time> sent = {};
    std::optional<Time> due = {};  // Expected arrival. Null if the queue should not wait for it.
    std::optional<Duration> until_sent = {};
    Duration transfer{};
    std::optional<Duration> pass = {};
  };
  struct Size {
    std::uint64_t samples = 0;
    std::uint64_t planned = 0;  // Of the push's superstep.
  };

  template <typename Push, typename SizeOf>
  std::vector<Push> take_fitting(std::vector<Push>& pushes, const SizeOf& size_of) const;
  void note_sent(const PushId& push);
  Size size_of(const protocol::Held& held) const;
  bool fits(const Size& update, const Size& push) const;
  bool has_room() const;
  std::optional<Time> wait_until();

  Parts parts_;
  std::vector<Duration> update_times_;  // [servers]
  Time busy_until_{};
  Time last_arrival_{};
  std::vector<protocol::Held> waiting_;  // The oldest comes first.
  std::map<WorkerId, Step> steps_;
};

}  // namespace paceline::parameter_server
