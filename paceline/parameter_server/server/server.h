#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/worker_table.h"
#include "paceline/core/outbox.h"
#include "paceline/parameter_server/push/integrity.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/parameter_server/quantization/pull_encoder.h"
#include "paceline/parameter_server/server/parameter_shard.h"
#include "paceline/parameter_server/server/update_timer.h"
#include "paceline/parameter_server/tables/row_log.h"

// With one server, all gradients and parameters would cross one link. So the model may be cut into
// shards, each with its own server. The shards must still make the same updates in the same order.
// A server therefore never applies a push when it arrives. It reports the push, and waits for the
// coordinator's numbered decision, which also says who gets the new parameters (ADR 1).
namespace paceline::parameter_server {

struct ServerOptions {
  std::uint32_t index = 0;
  std::string coordinator;             // The coordinator's address.
  std::string address;                 // Address at which others reach this server.
  std::uint64_t process_id = 1;        // Random id of the process, never 0.
  const CodeLibrary* codes = nullptr;  // With null, the server refuses a run with a code.
  Duration retry = std::chrono::seconds(1);
  Duration give_up = std::chrono::seconds(30);  // Longest wait for more of a sketch.
  std::uint64_t generation = 0;                 // See RunHistory::generation.
  processing::Processor* processor = &processing::serial_processor();
};

// A server owns a shard of the model and its optimizer state. It holds each push until the
// coordinator has decided about it.
//
// Invariants:
//   (1) the server carries out decisions in the order of their numbers, each once;
//   (2) a push is held, decided or unknown, and a decided push is never held again;
//   (3) the server holds a push only if it sent the parameters of that step. So it holds at most
//       one push for each step that the coordinator has begun and not decided;
//   (4) parameters that were sent never change;
//   (5) after a Lead, the server ignores every coordinator of an earlier term;
//   (6) the server holds no push with corrupt values (push/integrity.h). Such a push is never
//       complete, so no shard applies it.
// Memory (invariant 9): the shard, the optimizer's state, one snapshot, the held pushes, the
// views of quantized pulls and the log of changed rows. While a checkpoint is in flight, the shard
// and the state exist twice.
class Server {
 public:
  // `pool` and all pointers of the options outlive the server.
  Server(ServerOptions options, BufferPool& pool);
  Server(const Server&) = delete;  // Its parts refer to each other.

  core::Outputs step(Time now, const core::Input& input,
                     core::Outputs outputs = {});  // Appends to `outputs`.

  // Whether a GPU can do all its arithmetic. It is false until the server is configured.
  bool uses_only_kernels() const { return merger_ && merger_->uses_only_kernels(); }
  bool is_configured() const { return shard_.is_configured(); }
  std::size_t checkpoint_bytes() const { return is_configured() ? shard_.checkpoint_bytes() : 0; }

  // Checkers and tests read these.
  std::span<const float> parameters() const { return shard_.parameters(); }
  Version version() const { return version_; }
  std::uint64_t decided() const { return decided_; }
  std::size_t held() const { return held_count_; }

 private:
  void on(const core::Started&);
  void on(const core::Received& received);
  void on(const core::PeerUp& up);
  void on(const core::PeerDown& down);
  void on(const core::TimerFired& fired);
  void on(const core::StopRequested& stop);
  template <typename Other>
  void on(const Other&) {}  // A server ignores all other inputs.

  void take(NodeId from, const protocol::Lead& lead);
  void take(NodeId from, const protocol::Configure& configure);
  void take(NodeId from, const protocol::Initialise& initialise, const Payload& payload);
  void take(NodeId from, const protocol::Push& push, const Payload& payload, Duration arrival);
  void take(NodeId from, const protocol::PushQuery& query);
  void take(NodeId from, const protocol::Pull& pull);
  void take(NodeId from, const protocol::FetchOptimizer& request);
  void take(NodeId from, const protocol::Decide& decide);
  void take(NodeId from, const protocol::Extension& extension, const Payload& payload);
  void take(NodeId from, const protocol::Ping& ping);
  void take(NodeId from, const protocol::Finish& finish);

  bool ignores(const core::Received& received) const;  // It comes from an outdated coordinator.
  HeldPush* find(const PushId& push);
  std::vector<HeldPush*> held_in_order();
  Result<std::vector<const HeldPush*>> pushes_of(const protocol::Update& update);
  void forget(const PushId& push);
  Payload for_kernels(const DenseValues& values);
  bool report_if_corrupt(const PushId& push, const DenseValues& values, const RowSection& rows,
                         double stated_norm, BufferContent buffers = BufferContent::Differences);
  void measure(const protocol::Decide& decide);
  bool carry_out(const protocol::Decide& decide);
  bool recode(const protocol::Coding& coding);
  bool apply(const protocol::Update& update, bool is_sent);
  void serve(const protocol::Recipient& recipient);
  void give_state(NodeId to, std::uint64_t number);
  bool* served_flag(NodeId node);
  ServerView view() const;
  void follow();
  void report(HeldPush& held);
  void report_again();
  void tell_decided();
  const protocol::RunProgress& progress() const;
  protocol::Register registration() const;
  void introduce();
  void introduce_state();
  void fail(ExitCode exit_code, const std::string& why);

  ServerOptions options_;
  BufferPool& pool_;
  core::Outbox out_;
  bool stopped_ = false;
  struct Link {
    bool is_up = false;
    bool is_led = false;     // The coordinator has sent a decision on this link.
    std::uint64_t term = 0;  // Term of its Lead.
    Time heard{};
    Time steady_since{};  // Start of the time without a silence.
  };
  Link coordinator_;
  std::uint64_t term_ = 0;  // The highest term of any Lead.

  ParameterShard shard_;
  bool initialised_ = false;
  std::string fingerprint_;  // Of the parameters at version 0, or empty.
  protocol::Configure configure_;
  std::unique_ptr<PushMerger> merger_;
  PullEncoder pulls_{
      {options_.index, options_.process_id, configure_, shard_, pool_, *options_.processor}};
  RowLog row_log_;
  UpdateTimer update_timer_;
  Version version_ = 0;
  std::optional<double> loss_;  // See protocol::Parameters.
  std::uint64_t decided_ = 0;
  std::uint64_t told_ = 0;                // Decisions that the coordinator knows to be done.
  std::deque<protocol::Decide> last_;     // Decisions that other servers may not have yet.
  protocol::RunProgress first_progress_;  // Progress before the first decision.
  std::uint64_t repeated_ = 0;
  // The last answer of measure(). The coordinator may repeat its question during a long sum.
  struct Measurement {
    std::vector<protocol::Update> updates;
    std::vector<double> squares;
  };
  Measurement measured_;

  WorkerTable<WorkerPushes> workers_;
  std::size_t held_count_ = 0;
  std::vector<PushId> unreported_;  // Held pushes that the coordinator has not heard of.
  Time report_due_ = Time::max();   // Earliest time to repeat a report.
  // A reader gets parameters and pushes nothing: the evaluator, or the coordinator.
  struct Reader {
    protocol::Recipient recipient;
    bool is_served = false;  // It got parameters after its last Ping, on its present link.
  };
  std::map<NodeId, Reader> readers_;
};

}  // namespace paceline::parameter_server
