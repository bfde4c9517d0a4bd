#pragma once

#include <map>
#include <optional>
#include <set>

#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"
#include "paceline/parameter_server/coordinator/membership/admission.h"

namespace paceline::parameter_server {

// A script needs the length of its training set before it can create its scheduler, and so before
// it joins the run. If the data is partitioned, each script therefore states its own partitions
// first. The hosts that start the run define the set and its totals, and this class tells it to
// them (ADR 33).
//
// Invariants:
//   (1) a run has one set, also after a new coordinator and after a resume;
//   (2) the set does not depend on the order in which the hosts state their partitions;
//   (3) a script waits for the set at most options.quorum.timeout.
class DataSetAgreement {
 public:
  DataSetAgreement(const CoordinatorOptions& options, core::Outbox& out, const Roster& roster,
                   Admission& admission, core::RunStats& stats)
      : options_(options), out_(out), roster_(roster), admission_(admission), stats_(stats) {}

  // The worker repeats its message until it gets the set, or a refusal.
  void take(WorkerId worker, const protocol::OwnPartitions& own);
  void forget(WorkerId worker) { waiting_.erase(worker); }  // Its process or its host is gone.
  // Fails if the facts differ from those that the first script has stated.
  Status check(const protocol::StepFacts& facts);
  // Returns why the run must end, once the wait is too long.
  std::optional<core::Stop> tick();
  // Whether this worker's host alone has brought a partition to the set that this coordinator has
  // defined.
  bool is_sole_holder(WorkerId worker) const { return sole_holders_.contains(worker); }
  bool is_waiting() const { return !waiting_.empty(); }

 private:
  struct Attendance {
    std::uint32_t hosts = 0;         // Hosts whose scripts have all stated their partitions.
    std::vector<std::string> late;   // Names of the scripts that still start.
    std::vector<std::string> ended;  // Scripts that never will, unlike others on their host.
  };

  Status check_against_others(WorkerId worker, const protocol::OwnPartitions& own) const;
  std::optional<Result<protocol::DataSet>> find_set() const;
  Result<protocol::DataSet> union_of_waiting() const;
  std::uint32_t wanted_hosts() const;
  Attendance attendance() const;
  // Such a run has a set, and a worker will bring it.
  bool has_trained() const { return options_.history.restores || options_.history.reached > 0; }
  void answer_if_known();
  void note_sole_holders();

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  const Roster& roster_;
  Admission& admission_;
  core::RunStats& stats_;
  std::map<WorkerId, protocol::OwnPartitions> waiting_;
  std::set<WorkerId> sole_holders_;
  std::optional<protocol::StepFacts> first_facts_;
  Time waits_since_{};
  core::Reminder reminder_;
  std::uint32_t reported_hosts_ = 0;
};

}  // namespace paceline::parameter_server
