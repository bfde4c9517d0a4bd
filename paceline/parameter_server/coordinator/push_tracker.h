#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "paceline/parameter_server/coordinator/samples/ledger.h"

// A push is sent as one message for each server, and its worker may die between two of them.
// Applying such a push would change only some shards. So the tracker collects the servers' reports,
// and a push is complete only when all servers hold it. The policy never hears of an incomplete
// push (invariant 2).
namespace paceline::parameter_server {

// The state of the run at a release.
struct UsedWeights {
  Version version = 0;
  std::uint64_t samples_applied = 0;
};

// A push that the policy has released and has not decided.
struct PendingPush {
  PushId id;
  Version version = 0;                // of the parameters that its gradient uses
  std::uint64_t samples_applied = 0;  // by the run, at that version
  std::vector<bool> is_held;          // [servers]
  // Known once all servers hold the push.
  std::vector<Batch> trained = {};  // Samples that the push stands for.
  std::vector<Batch> failed = {};   // Samples that gave no gradient.
  Batch first = {};                 // Orders the pushes of an update, and names the superstep.
  double norm = 0;                  // See protocol::Push.
  protocol::Reduction reduction = {};
  protocol::Arrival arrival = {};  // All shards, as if they had arrived at the same time.
  UsedWeights released = {};       // Newer than `version` if the step has begun before its release.

  bool is_complete() const { return std::ranges::find(is_held, false) == is_held.end(); }
  // The server holds the push. True: this report completes it, which happens once.
  bool hold(std::uint32_t server, const protocol::Arrival& shard = {}) {
    if (is_held[server]) return false;
    is_held[server] = true;
    arrival = {arrival.bytes + shard.bytes, std::max(arrival.nanoseconds, shard.nanoseconds)};
    return is_complete();
  }
};

// Maximum number of reports that the coordinator keeps before it can use them. Servers repeat the
// others.
inline constexpr std::size_t kMaxReports = 1U << 18U;

// Servers may hold pushes of incarnations that this coordinator did not number. No policy knows of
// these orphans, so they must be dropped, unless their worker was adopted.
//
// Invariant: each orphan is named once.
class Orphans {
 public:
  // last_foreign: this coordinator's own incarnations come after it.
  explicit Orphans(Incarnation last_foreign) : last_foreign_(last_foreign) {}

  // The pushes of that incarnation count from `first` on.
  void adopt(const PushId& first) { adopted_[first.worker] = first; }
  // The worker has left again, so its pushes are orphans after all.
  void disown(WorkerId worker);
  void forget_known() { known_.clear(); }
  // True: the push is an orphan that was not known.
  bool note(const PushId& push);
  // The known orphans that are not among the decided pushes. All of both count as named.
  std::vector<PushId> name_all(const std::set<PushId>& decided);

 private:
  bool is_adopted(const PushId& push) const;

  Incarnation last_foreign_;
  std::map<WorkerId, PushId> adopted_;
  std::set<PushId> known_;
};

// The pushes from their release to their decision.
//
// Invariant: a worker has one pending push at most for each of its incarnations.
class PushTracker {
 public:
  // last_foreign: as Orphans has it.
  explicit PushTracker(Incarnation last_foreign) : orphans_(last_foreign) {}

  void expect(PendingPush push);
  // Null: the push is decided, or was never released. The pointer is valid until the next change.
  PendingPush* find(const PushId& id);
  // Null: the push is not pending.
  std::optional<PendingPush> remove(const PushId& id);
  std::size_t size() const { return size_; }
  std::vector<PushId> ids() const;

  Orphans& orphans() { return orphans_; }

  // Keeps a server's report that cannot be counted yet.
  using Reports = std::map<std::pair<PushId, std::uint32_t>, protocol::Held>;  // by push and server
  void defer(std::uint32_t server, const protocol::Held& held) {
    if (deferred_.size() < kMaxReports) deferred_[{held.push, server}] = held;
  }
  Reports take_deferred() { return std::exchange(deferred_, {}); }

 private:
  std::vector<std::vector<PendingPush>> pending_;  // by worker
  std::size_t size_ = 0;
  Orphans orphans_;
  Reports deferred_;
};

}  // namespace paceline::parameter_server
