#pragma once

#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "paceline/parameter_server/coordinator/groups/worker_speeds.h"
#include "paceline/parameter_server/coordinator/shared_parts.h"

namespace paceline::parameter_server {

// Says whether a gain in speed has lasted long enough for new groups.
//
// The gain must have cost the run some steps, and must outlast a short stall. If it follows the
// last change closely, the next one must last twice as long. But a new worker's speed is no stall,
// so a gain that has been there for half of that worker's time is enough.
class LastingGain {
 public:
  void expect_new_speeds(Time now) { new_speeds_since_ = now; }
  // `steps` steps have taken `pace` seconds each since the last call, and could have taken `best`.
  // Returns true if the run should regroup now.
  bool take(Time now, std::uint64_t steps, double pace, double best);
  void reset() { since_.reset(); }
  Duration age_of_speeds(Time now) const { return now - new_speeds_since_; }

  static constexpr Duration kMinPatience = std::chrono::seconds(10);

 private:
  Time new_speeds_since_{};
  std::optional<Time> since_;  // Null without a gain.
  double lost_seconds_ = 0;    // Since then.
  Duration patience_ = kMinPatience;
  std::optional<Time> last_change_;
};

// Decides when a run on partitioned data forms new groups, and which ones (ADR 32). Training
// carries that out. It also warns of what no groups can fix: a lost tolerance, and a slow host.
//
// Invariant: a step waits for a lost group at most two seconds, unless nobody else holds its
// partitions. PartitionWatch limits that wait.
class Regrouping {
 public:
  explicit Regrouping(SharedParts& run);  // Its strategy splits the data.

  WorkerSpeeds& speeds() { return speeds_; }
  void released(const PushId& push);

  // These two return the new groups, or null. Call the first one after each update.
  std::unique_ptr<CodeGroup> after_update();
  std::unique_ptr<CodeGroup> tick();  // The running step cannot end with the present groups.

 private:
  void follow_roster();
  bool is_roster_unsettled() const;
  GroupingProblem measured_problem() const;
  bool has_unmeasured(const std::vector<PartitionGroup>& groups) const;
  std::optional<std::string> reason_for(const GroupingProblem& problem,
                                        const std::vector<PartitionGroup>& present,
                                        const std::vector<PartitionGroup>& planned);
  std::unique_ptr<CodeGroup> change_to(const std::vector<PartitionGroup>& groups,
                                       const std::string& reason);
  void forget_old_speeds(const GroupingProblem& problem);
  void warn_of_lost_tolerance(const GroupingProblem& problem,
                              const std::vector<PartitionGroup>& groups);
  void warn_of_slow_host(const GroupingProblem& problem, const std::vector<PartitionGroup>& groups);

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  const Roster& roster_;
  const Strategy& strategy_;
  const core::RunStats& stats_;

  WorkerSpeeds speeds_;
  LastingGain gain_;
  std::vector<WorkerId> ready_;  // The planner's workers are indices into this list.
  Time ready_since_;             // Time at which `ready_` last changed.
  Time worked_at_;               // Last tick at which each group had a worker.
  Time next_plan_{};
  std::uint64_t steps_ = 0;  // Updates since the last plan.

  std::set<std::uint32_t> exposed_;  // Partitions whose group is known to be too small.
  std::optional<std::pair<WorkerId, Time>> slow_since_;  // The worker for which the run waits.
  std::set<WorkerId> named_slow_;
};

}  // namespace paceline::parameter_server
