#pragma once

#include <optional>
#include <variant>

#include "paceline/core/quorum.h"
#include "paceline/core/rejoin_wait.h"
#include "paceline/parameter_server/coordinator/recovery.h"
#include "paceline/parameter_server/coordinator/shared_parts.h"

namespace paceline::parameter_server {

// The first stage of a coordinator. It waits for the servers and for enough workers, recovers the
// run's state, and hands the state over.
//
// Invariant: it gives a state or a reason to stop within options.timeouts.start of each wait. The
// wait for other machines has the limits of options.quorum, or options.timeouts.rejoin.
class Startup {
 public:
  struct Waiting {};
  using Outcome = std::variant<Waiting, RunState, core::Stop>;

  explicit Startup(SharedParts& run);
  void start();

  Recovery& recovery() { return recovery_; }
  core::Quorum& quorum() { return quorum_; }

  // The Join of this worker must wait for the servers, or for a worker of this host.
  bool defers(WorkerId worker) const;
  // The first worker's model must fit the weights of --init-from.
  Status check_initial_model(const protocol::Join& join) const;
  bool awaits_partitions() const { return awaits_partitions_; }  // It waits for nothing else.
  void machines_changed(const core::Machines::Change& change);
  void extend(Duration time);  // Gives the workers more time to start.

  // Returns a reason to stop if the servers of an earlier coordinator are of no use.
  std::optional<core::Stop> take(std::uint32_t server, const protocol::Register& message);
  void left(WorkerId worker);

  // Call it when a process has come or gone.
  Outcome advance();
  // With a `requested` stop, the run only saves its model, and needs no worker for that.
  Outcome tick(const std::optional<core::Stop>& requested);

 private:
  std::optional<Outcome> await_quorum();  // Null: the machines and their data are there.
  bool lacks_partitions() const;
  std::optional<core::Stop> give_up_restored_run(const std::optional<core::Stop>& requested);
  bool awaits_evaluator() const;
  Outcome begin();
  void regroup(std::unique_ptr<CodeGroup> group);
  void stop_awaiting_other_hosts();
  core::Stop give_up() const;

  CoordinatorOptions& options_;  // The servers may make its checkpoint needless.
  core::Outbox& out_;
  Roster& roster_;
  Strategy& strategy_;
  Admission& admission_;
  Metrics& metrics_;
  FailureLog& failures_;
  Recovery recovery_;
  core::Quorum quorum_{options_.quorum, roster_.machines()};
  core::RejoinWait rejoin_{options_.timeouts, roster_.machines()};
  bool has_examined_servers_ = false;
  bool awaits_partitions_ = false;
  Time waits_since_{};
  core::Reminder reminder_;
};

}  // namespace paceline::parameter_server
