#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <string>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// SSP compares the workers' steps over the whole run, so a worker that is always slow sets the
// pace. But our workers share one stream of samples, so only the age of a gradient matters. Here a
// worker's *lead* is the number of its pushes since the oldest running step began.
//
// Dynamic Stale Synchronous Parallel applies each push at once. A worker goes on with a lead of at
// most `low`, and waits with a lead above `high`. In between, it stops at the push that is closest
// to the predicted end of the oldest step.
//
// Source: Zhao, An, Liu, Chen, "Dynamic Stale Synchronous Parallel Distributed Training for Deep
// Learning", ICDCS 2019. This is our reading of the paper. dssp_literal.h has the printed form.
// Deviation:
//   - The paper counts the lead over the whole run, and its algorithm does not enforce `high`.
//   - The end of the oldest step starts a new count. So Algorithm 2 looks only at that one push,
//     and runs again after each event, for every waiting worker.
//   - A step is measured from the release to the push, without the time that a worker waits.
//   - Workers come and go. A worker that returns keeps its lead. A stalled worker leaves too.
//   - A step that is computed ahead counts from the release whose weights it uses. Its end starts
//     no new count, because the next step has begun by then. So up to `high`, others wait for
//     it only once it has taken twice its predicted time.
//
// Invariants:
//   (1) no worker is released with a lead above `high`, and none waits with at most `low`;
//   (2) so each other worker pushes at most high + 1 times during a step. With n workers, the
//       staleness is at most (n - 1)(high + 1);
//   (3) with low == high, predictions play no part. The policy is then SSP with our way to count.
// Cost: O(log n) per event and per released worker, and O(1) for each worker that waits.
class DSSP final : public PolicyBase {
 public:
  // Requires low <= high.
  DSSP(Step low, Step high) : low_(low), high_(high) {}
  std::string spec() const override;
  bool allows_takeovers() const override { return true; }
  // Such a worker has a lead of 1 over its own next step.
  bool allows_lookahead(WorkerId /*worker*/) const override { return low_ > 0; }
  bool allows_merging() const override { return true; }

 private:
  struct Worker {
    Time released{};
    std::uint64_t release = 0;           // Number of its last release. All workers share the count.
    std::optional<std::uint64_t> begun;  // The release whose weights its running step uses.
    std::optional<Duration> interval;    // Duration of its last step since it joined.
    Step lead = 0;
    bool is_ahead = false;  // Its running step has begun before its release.
  };
  struct CountedPush {
    WorkerId worker;
    std::uint64_t last_release = 0;  // Number of the newest release before the push.
  };

  Decision joined(WorkerId id, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId id, Time now) override;

  void end_step(WorkerId id, bool begins_next);
  bool may_start(WorkerId id, Time now) const;
  std::string explain(WorkerId id, Time now) const;
  void release_waiting(Decision& decision, Time now);

  Step low_;
  Step high_;
  std::uint64_t releases_ = 0;
  WorkerTable<Worker> workers_;
  std::map<std::uint64_t, WorkerId> running_;  // By Worker::begun, so oldest first.
  std::set<WorkerId> waiting_;
  std::deque<CountedPush> counted_;  // The pushes since the oldest running step began.
};

}  // namespace paceline::sync
