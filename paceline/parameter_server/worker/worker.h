#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/parameter_server/ahead/ahead_steps.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/parameter_server/quantization/pull_decoder.h"
#include "paceline/parameter_server/tables/table_cache.h"
#include "paceline/parameter_server/worker/cached_model.h"
#include "paceline/parameter_server/worker/checkpoint_collector.h"
#include "paceline/parameter_server/worker/compute_slot.h"
#include "paceline/parameter_server/worker/pull_timer.h"
#include "paceline/parameter_server/worker/script_state_client.h"
#include "paceline/parameter_server/worker/session.h"
#include "paceline/parameter_server/worker/shard_client.h"
#include "paceline/parameter_server/worker/step_runner.h"

// A step needs a lease from the coordinator and parameters from every server. These arrive in any
// order, or not at all. The worker collects them, and hands the step to a compute thread. If it
// computed the step itself, it could answer no ping meanwhile, and a slow worker would seem dead.
// It knows no policy: a worker that must wait simply gets no parameters.
namespace paceline::parameter_server {

// The trainer's initial parameters. Hosts that use one seed have the same ones.
struct OwnWeights {
  Payload values = {};
  std::string fingerprint = {};  // See protocol::Join.
};

struct WorkerOptions {
  WorkerId id;
  std::string coordinator;       // its address
  std::uint64_t process_id = 1;  // Random id of the process, never 0.
  TrainerInfo trainer;
  // Number of vectors, and the scalars, with which the servers' optimizer begins (OptimizerStart).
  std::size_t state_vectors = 0;
  std::vector<float> state_scalars = {};
  OwnWeights own_weights = {};  // May be empty.
  // Servers to which it connects while it joins. A link to another host takes four round trips.
  std::uint32_t early_servers = 0;
  bool caches_model = false;        // It keeps the newest weights in a CachedModel.
  bool is_short_of_memory = false;  // See protocol::Join.
  const CodeLibrary* codes =
      nullptr;            // Must outlive the worker. Null: a run with a code is refused.
  Duration step_floor{};  // Minimum time for a gradient, to emulate a slow machine.
  Duration retry = std::chrono::seconds(1);  // The wait for a repetition doubles up to retry_max.
  Duration retry_max = std::chrono::seconds(8);
  // Time without reaching a server, while the run goes on, after which the worker gives its samples
  // back and joins again. The coordinator must give up on a server sooner.
  Duration give_up = std::chrono::seconds(60);
  processing::Processor* processor = &processing::serial_processor();  // Must outlive the worker.
};

// Computes gradients and pushes them. It connects five parts: Session knows where it stands
// with the coordinator, StepRunner what to compute, ComputeSlot what the compute thread is doing,
// ShardClient what the servers have, and AheadSteps what is computed before its release. Each tick
// repeats what is unanswered, so any message may be lost.
//
// Without its coordinator the worker finishes the step that it has begun, and begins no other. The
// next Welcome says whether that step counts.
//
// Invariants: (1) nothing of one incarnation reaches the next; (2) the encoder keeps what the last
// push was made of until the next step begins, because a server may ask for more of it.
class Worker {
 public:
  // pool: outlives the worker.
  Worker(WorkerOptions options, BufferPool& pool);
  Worker(const Worker&) = delete;  // Its parts refer to each other.

  core::Outputs step(Time now, const core::Input& input,
                     core::Outputs outputs = {});  // Appends to `outputs`.

  // The samples that its trainer may read ahead. The incarnation is 0 if it knows of none.
  protocol::Lease samples() const { return stay_ ? stay_->steps.samples() : protocol::Lease{}; }
  ForScript take_for_script() { return script_.take_news(); }

 private:
  // All that belongs to one incarnation.
  struct Stay {
    Incarnation incarnation = 0;
    EncoderOptions encoding;
    std::shared_ptr<GradientEncoder> encoder;
    StepRunner steps;
    ShardClient shards;
    PullDecoder pulls;
    AheadSteps ahead;
    PullTimer pull_timer = {};
    Time pulled_at{};  // Real time at which the last parameters came.
    std::size_t sent_findings = 0;
    std::uint32_t gradients = 1;  // Of the step that began last.
  };
  struct Leaving {
    core::StopRequested stop;
    Time since{};
  };

  void on(const core::Started&);
  void on(const core::Received& received);
  void on(const core::PeerUp& up);
  void on(const core::PeerDown& down);
  void on(const core::TimerFired& fired);
  void on(const core::GradientComputed& computed);
  void on(const core::Encoded& encoded);
  void on(const core::MoreComputed& computed);
  void on(const core::FromScript& said);
  void on(const core::StopRequested& stop);
  void on(const core::SaveNow&);
  void on(const core::MainChanged& changed) { is_promoted_ = changed.is_main; }
  void on(const core::Resumed& resumed) { out_.take(resumed); }
  template <typename Other>
  void on(const Other&) {}  // The other inputs are for other roles.

  void from_coordinator(const protocol::Welcome& welcome);
  void from_coordinator(const protocol::Expelled& expelled);
  void from_coordinator(const protocol::Lease& lease);
  void from_coordinator(const protocol::Dropped& dropped);
  void from_coordinator(const protocol::FetchWeights& wanted);
  void from_coordinator(const protocol::FetchScriptState&) { script_.ask_script(); }
  void from_coordinator(const protocol::ChunksTaken& taken) { script_.take(taken); }
  void from_coordinator(const protocol::ScriptState& state);
  void from_coordinator(const protocol::Chunk& chunk, const Payload& payload);
  void from_coordinator(const protocol::Decisions&, const Payload& variables) {
    script_.take_variables(variables);
  }
  void from_coordinator(const protocol::Finish& finish);
  // The worker has an incarnation when it takes these.
  void from_server(std::uint32_t server, const protocol::Initialised&);
  void from_server(std::uint32_t server, const protocol::Parameters& head, const Payload& payload);
  void from_server(std::uint32_t server, const protocol::PushAck& ack);
  void from_server(std::uint32_t server, const protocol::PushMissing& missing);
  void from_server(std::uint32_t server, const protocol::PushRefused& refused);
  void from_server(std::uint32_t server, const protocol::Extend& question);
  void from_server(std::uint32_t server, const protocol::Pong& pong);
  void from_server(std::uint32_t server, const protocol::ShardState& head, const Payload& payload);

  void join();
  void send_join();
  Status begin_stay(const protocol::Welcome& welcome);
  void abandon();
  void change_link(SessionEvent event);
  void say_ready_if_prepared();
  bool is_current(Incarnation incarnation) const {
    return stay_ && stay_->incarnation == incarnation;
  }

  void compute_next();
  void compute_ahead();
  void take_weights(core::Compute& compute);
  void begin_pass(core::Compute compute);
  Status follow_code();
  void finish_batch();
  void push(core::GradientComputed computed, const AheadSteps::Closed& step);
  void stop_computing(Step step);
  std::optional<Step> awaited_step() const;
  void tick();
  void step_aside_if_cut_off();
  void ask_servers_again();
  void ask_for_samples();
  void save(std::optional<core::Checkpoint> checkpoint);
  void leave_if_drained();
  void leave(bool has_pushed);
  void fail(ExitCode exit_code, const std::string& why);
  void stop(ExitCode exit_code, const std::string& why);

  core::Outbox out_;
  Session session_;
  Backoff backoff_;
  std::optional<Stay> stay_;  // null: it has no incarnation
  ComputeSlot slot_;
  ServerLinks links_;
  std::optional<Leaving> leaving_;            // It leaves when it has pushed what it has begun.
  std::uint64_t reached_ = 0;                 // See protocol::Join::reached.
  bool is_promoted_ = false;                  // Its script has taken over as the main one.
  std::optional<protocol::Audited> audited_;  // The script's last one.
  WorkerOptions options_;
  BufferPool& pool_;
  TableCache tables_{out_, options_.trainer.tensors};
  CachedModel cached_{tables_, options_.trainer, *options_.processor};
  CheckpointCollector collector_{out_, links_};
  ScriptStateClient script_{out_, links_, pool_, options_.trainer.parameter_count()};
};

}  // namespace paceline::parameter_server
