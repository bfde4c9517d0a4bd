#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "paceline/parameter_server/coordinator/run_state.h"
#include "paceline/parameter_server/coordinator/shared_parts.h"

// A coordinator may die while the servers still have the newest model. Going back to a checkpoint
// would lose all updates since then. But the servers may stand at different decisions, because the
// last ones have reached only some of them. So each server keeps its last decisions, and the new
// coordinator brings all servers up to the furthest one.
namespace paceline::parameter_server {

// Finds out where the run stands, before anything is trained. The best source is the servers, if an
// earlier coordinator has led them. The next is the checkpoint options.history.resume. Without both
// the run is new. Workers say what they were computing, and are adopted with that step unless it
// was decided or its samples went to another worker.
//
// Invariants:
//   (1) a decision that one server has carried out reaches all servers before any new one;
//   (2) each push of an earlier coordinator is decided, adopted or dropped;
//   (3) no sample is in the steps of two adopted workers, except under a code;
//   (4) all shards of the result have the same history.
class Recovery {
 public:
  explicit Recovery(SharedParts& run);

  // ---- what the servers know
  void take(std::uint32_t server, const protocol::Register& message);
  void take(const protocol::Decide& decide);
  void take(std::uint32_t server, const protocol::Held& held);
  bool knows_a_code() const;  // A server has named the code with which it decodes.
  // These two need the Register of every server.
  bool have_servers_trained() const;  // Otherwise they wait for their first parameters.
  bool do_servers_disagree() const;   // No decision can bring their shards together.
  // The run has another code than the servers may have. No step of the old one counts.
  void recode();

  // ---- what the workers know
  // The Join must wait. take_deferred() returns it.
  void defer(WorkerId worker, const protocol::Join& join);
  bool has_deferred(WorkerId worker) const { return deferred_.contains(worker); }
  std::map<WorkerId, protocol::Join> take_deferred() { return std::exchange(deferred_, {}); }
  void forget_deferred(WorkerId worker) { deferred_.erase(worker); }
  // Call it for a worker that was just admitted. False: the worker begins its new incarnation.
  bool adopt(WorkerId worker, const protocol::InFlight& in_flight);
  WorkerLease* adopted(WorkerId worker);  // null: the worker is not adopted
  void disown(WorkerId worker);           // The worker has left again.
  // Workers of the earlier coordinator may still come back with their steps.
  bool awaits_workers() const { return !awaited_.empty(); }
  void stop_awaiting(WorkerId worker) { awaited_.erase(worker); }

  // Call it when all servers have parameters. Null: the servers disagree, or a decision that only
  // some servers have carried out has not arrived yet. After a result the object is spent.
  std::optional<RunState> finish();

 private:
  const protocol::Register& furthest_server() const;
  void read_servers();
  void restore(Version version, const protocol::RunProgress& progress, bool with_policy);
  bool lease_again(const std::vector<protocol::Range>& samples);
  bool complete_decisions();
  void publish_first(std::vector<PushId> drop);
  void plan_superstep();
  void count_lost_samples(bool are_servers_new);
  void report_lost_optimizer_state(const core::Checkpoint& model);

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  Roster& roster_;
  const Strategy& strategy_;
  DecisionLog& log_;
  Metrics& metrics_;
  RunState state_;
  bool has_read_servers_ = false;
  bool recodes_ = false;
  std::vector<protocol::Register> servers_;              // [servers]
  std::map<std::uint64_t, protocol::Decide> decisions_;  // the last ones, by number
  std::map<WorkerId, protocol::Join> deferred_;
  std::set<WorkerId> awaited_;
  std::set<WorkerId> tried_;  // A worker is adopted once at most.
};

}  // namespace paceline::parameter_server
