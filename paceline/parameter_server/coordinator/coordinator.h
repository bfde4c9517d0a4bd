#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "paceline/core/hang_detector.h"
#include "paceline/parameter_server/coordinator/audit_relay.h"
#include "paceline/parameter_server/coordinator/code_watch.h"
#include "paceline/parameter_server/coordinator/membership/partition_watch.h"
#include "paceline/parameter_server/coordinator/restore.h"
#include "paceline/parameter_server/coordinator/shutdown.h"
#include "paceline/parameter_server/coordinator/slowdown_watch.h"
#include "paceline/parameter_server/coordinator/startup.h"
#include "paceline/parameter_server/coordinator/training.h"

// Each server sees only its shard, and each worker only its step. Somebody must decide for all of
// them who is in the run, who trains which samples, and in which order pushes count. Otherwise the
// shards would belong to different models (ADR 1). The coordinator decides from small reports, and
// no gradient passes through it. ../README.md follows one push.
namespace paceline::parameter_server {

// Leads a run. It checks who sent each input, and passes the input to the part that it concerns.
// The run goes through three stages, and each hands its result to the next:
//
//   Startup   --RunState-->   Training   --Stop-->   Shutdown
//   Recovery                  WorkerSlots, Leases,   saves the model,
//                             PushTracker, Ledger,   waits for its
//                             Quarantine             evaluation
//
// After a lost server, Restore comes first, and finds the model for Startup.
// The other parts serve all stages. Each part's header states its invariants.
class Coordinator {
 public:
  // policy: not null. With options.code it is bsp.
  Coordinator(CoordinatorOptions options, std::unique_ptr<sync::SyncPolicy> policy);
  Coordinator(const Coordinator&) = delete;  // Its parts refer to each other.

  core::Outputs step(Time now, const core::Input& input,
                     core::Outputs outputs = {});  // Appends to `outputs`.

  // The statistics as of the last step.
  const core::RunStats& stats() const { return run_.stats; }
  // The same at a later time, with the waits that are still open.
  core::RunStats stats_at(Time now) const { return run_.metrics.stats_at(now); }
  std::uint64_t decisions() const { return run_.log.last(); }
  const Training* training() const { return training_ ? &*training_ : nullptr; }  // null: not yet
  // The model for empty servers. It is null if a worker makes a new one, and during training.
  const std::shared_ptr<const core::Checkpoint>& first_model() const {
    return run_.options.history.resume;
  }

 private:
  void on(const core::Started&);
  void on(const core::Received& received);
  void on(const core::PeerUp& up);
  void on(const core::PeerDown& down);
  void on(const core::TimerFired& fired);
  void on(const core::ProcessDied& died);
  void on(const core::MachinesChanged& changed);
  void on(const core::StopRequested& request);
  void on(const core::Saved& saved);
  void on(const core::SaveNow&);
  template <typename Other>
  void on(const Other&) {}  // The other inputs are for other roles.

  // Messages from a server of the run.
  void from_server(std::uint32_t server, const protocol::Register& message);
  void from_server(std::uint32_t server, const protocol::Initialised&);
  void from_server(std::uint32_t server, const protocol::Held& held);
  void from_server(std::uint32_t server, const protocol::PushCorrupt& corrupt);
  void from_server(std::uint32_t server, const protocol::Decide& decide);
  void from_server(std::uint32_t server, const protocol::Decided& decided);
  void from_server(std::uint32_t server, const protocol::ShardNorms& norms);
  void from_server(std::uint32_t server, const protocol::Pong& pong);
  void from_server(std::uint32_t server, const protocol::ShardState& head, const Payload& payload);
  // Messages from a worker that has a slot.
  void from_worker(WorkerId worker, const protocol::OwnPartitions& own);
  void from_worker(WorkerId worker, const protocol::Join& join);
  void from_worker(WorkerId worker, const protocol::Finding& finding);
  void from_worker(WorkerId worker, const protocol::Ready& ready);
  void from_worker(WorkerId worker, const protocol::Ask& ask);
  void from_worker(WorkerId worker, const protocol::Progress& progress);
  void from_worker(WorkerId worker, const protocol::ScriptTiming& timing);
  void from_worker(WorkerId worker, const protocol::LearningRates& rates);
  void from_worker(WorkerId worker, const protocol::TrainingResult& result);
  void from_worker(WorkerId worker, const protocol::Decisions& head, const Payload& variables);
  void from_worker(WorkerId worker, const protocol::StepFacts& facts);
  void from_worker(WorkerId worker, const protocol::Audited& audited);
  void from_worker(WorkerId worker, const protocol::Goodbye& goodbye);
  void from_worker(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload);
  void from_worker(WorkerId worker, const protocol::ScriptState& state);
  void from_worker(WorkerId worker, const protocol::FetchScriptState& request);
  void from_worker(WorkerId worker, const protocol::ChunksTaken& taken);
  // Messages from anybody.
  void from_node(NodeId node, const protocol::Join& join);
  void from_node(NodeId node, const protocol::Evaluated& evaluated, const Payload& weights);
  void from_node(NodeId node, const protocol::Failed& failed);
  void from_node(NodeId node, const protocol::Ping& ping);
  void from_node(NodeId node, const protocol::Pong& pong);

  bool is_current(WorkerId worker, Incarnation incarnation);
  Recovery* recovery() { return startup_ ? &startup_->recovery() : nullptr; }
  void tick();
  void await_data_set();
  void watch_partitions();
  void regroup(const core::Stop& stop);
  void remove_silent();
  void worker_died(WorkerId worker, const core::ProcessDied& died);
  void end_if_no_worker_is_left();
  void remove(WorkerId worker, std::optional<core::Failure> failure);
  void remove_evaluator(core::Failure failure, bool returns);
  void lose_server(const std::string& why, core::Successor successor = core::Successor::Generation);
  bool is_ours(std::uint32_t server, const protocol::Register& message);
  void admit_deferred();
  void begin_move();
  void advance_move(const core::Input& input);

  // From stage to stage.
  void try_start();
  void advance_restore();
  void follow(Startup::Outcome outcome);
  void end(core::Stop reason);
  void follow_quarantine();
  void expel(WorkerId worker);
  void advance();
  void finish(const core::Stop& stop);

  SharedParts run_;
  core::HangDetector hangs_{run_.options.timeouts.hang, run_.out, run_.stats};
  AuditRelay audits_{run_.out, run_.roster, run_.stats.pushes};
  SlowdownWatch slowdown_{run_.options, run_.roster, run_.strategy, run_.stats};
  PartitionWatch partitions_{run_.options, run_.out, run_.roster, run_.strategy, run_.stats};

  std::optional<Restore> restore_;             // until new servers have a model to begin with
  std::optional<Startup> startup_;             // until training begins
  std::optional<Training> training_;           // from then on
  std::optional<CodeWatch> code_watch_;        // the same, with a gradient code
  std::optional<Shutdown> shutdown_;           // once training has ended
  std::optional<core::Stop> requested_;        // by the user or the agent, and not obeyed yet
  std::map<WorkerId, Incarnation> held_back_;  // Workers that are ready, but in quarantine.
  std::optional<Time> moves_since_;            // The coordinator saves the model for other servers.
  std::optional<core::Failure> last_death_;    // of a worker
  bool is_finished_ = false;
};

}  // namespace paceline::parameter_server
