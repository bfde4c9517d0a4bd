#pragma once

#include <cstdint>
#include <memory>

#include "paceline/parameter_server/coordinator/membership/evaluator_membership.h"
#include "paceline/parameter_server/coordinator/membership/server_membership.h"
#include "paceline/parameter_server/coordinator/slowdown_watch.h"

// Each server sees only its shard, and each worker only its step. Somebody must decide for all of
// them who is in the run, who trains which samples, and in which order pushes count. Otherwise the
// shards would belong to different models (ADR 1). The coordinator decides from small reports, and
// no gradient passes through it. ../README.md follows one push.
namespace paceline::parameter_server {

// Leads a run. It checks who sent each input, and passes the input to the part that it concerns.
// Each part's header states its invariants.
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
  const Training* training() const { return stages_.training(); }  // null: not yet
  // The model for empty servers. It is null if a worker makes a new one, and during training.
  const std::shared_ptr<const core::Checkpoint>& first_model() const {
    return run_.options.history.resume;
  }

 private:
  void on(const core::Received& received);
  void on(const core::PeerUp& up);
  void on(const core::PeerDown& down);
  void on(const core::ProcessDied& died);
  void on(const core::TimerFired& fired);
  void on(const core::MachinesChanged& changed) { workers_.on(changed); }
  template <typename Other>
  void on(const Other& input) {  // An input that no stage takes is for other roles.
    if constexpr (requires { stages_.on(input); }) stages_.on(input);
  }
  // Calls part.take(), if the part has one for this message from this kind of sender.
  template <typename Part, typename Message, typename... Sender>
  static void offer(Part& part, const Message& message, const Payload& payload, Sender... from);

  void take(std::uint32_t server, const protocol::Held& held);
  void take(std::uint32_t server, const protocol::PushCorrupt& corrupt);
  void take(std::uint32_t server, const protocol::Decide& decide);
  void take(std::uint32_t server, const protocol::Decided& decided);
  void take(WorkerId worker, const protocol::Progress& progress);
  void take(WorkerId worker, const protocol::ScriptTiming& timing);
  void take(WorkerId worker, const protocol::Finding& finding);
  void take(NodeId node, const protocol::Failed& failed);
  void take(NodeId node, const protocol::Ping& ping);

  void tick();
  void advance();
  void advance_move(const core::Input& input);

  SharedParts run_;
  Stages stages_;
  WorkerMembership workers_{run_, stages_};
  ServerMembership servers_{run_, stages_, workers_};
  EvaluatorMembership evaluator_{run_, stages_};
  SlowdownWatch slowdown_{run_.options, run_.roster, run_.strategy, run_.stats};
};

}  // namespace paceline::parameter_server
