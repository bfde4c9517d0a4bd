#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "paceline/algo/compression/compressor.h"
#include "paceline/algo/optim/shard_optimizer.h"
#include "paceline/base/bytes.h"
#include "paceline/base/worker_table.h"
#include "paceline/core/push/push.h"

namespace paceline::core {

struct ServerOptions {
  std::uint32_t index = 0;
  std::string coordinator;             // its address
  std::string address;                 // where others reach this server
  std::uint64_t life = 1;              // drawn once a process, not 0
  const CodeLibrary* codes = nullptr;  // outlives the server; null: a run with a code is refused
  Duration retry = std::chrono::seconds(1);
  Duration give_up = std::chrono::seconds(30);  // without the coordinator
  bool keeps_journal = false;  // a Record for each push that it holds, applies or drops
};

// Owns a shard of the model and its optimizer state; keeps pushes until the coordinator has decided
// about them.
//
// Invariants:
//   (1) decisions are carried out in the order of their numbers, each once;
//   (2) a push is held, or decided, or unknown; a decided one is never held again;
//   (3) the server holds a push only if it gave out the parameters of that step. So it holds at
//   most
//       one push for each step that the coordinator let begin and has not decided about. Under bsp
//       these are the batches of a superstep. Under elastic_bsp these are one for each worker at
//       the barrier, and one more each time that a worker has come back since;
//   (4) parameters that were sent never change.
// Memory in shards (promise 9): 1 + the optimizer's state + 1 to send + the pushes held. While a
// checkpoint travels: 1 + the optimizer's state more.
class Server {
 public:
  // pool: outlives the server.
  Server(ServerOptions options, BufferPool& pool);

  Outputs step(Time now, const Input& input);
  void step(Time now, const Input& input, Outputs& outputs);  // adds to them

  // For checkers and tests.
  std::span<const float> parameters() const { return parameters_; }
  Version version() const { return version_; }
  std::uint64_t decided() const { return decided_; }
  std::size_t held() const { return held_count_; }

  // For a replica: all that the server knows, and then the pushes that it holds, in order. Possible
  // while it holds at most the last push of each worker.
  bool can_be_copied() const;
  std::pair<protocol::Copy, Payload> copy();
  std::vector<std::pair<protocol::Push, Payload>> held_pushes();

 private:
  void on(const Started&);
  void on(const Received& received);
  void on(const PeerUp& up);
  void on(const PeerDown& down);
  void on(const TimerFired& fired);
  void on(const StopRequested& stop);
  template <typename Other>
  void on(const Other&) {}  // not for a server

  void take(NodeId from, const protocol::Configure& configure);
  void take(NodeId from, const protocol::Initialise& initialise, const Payload& payload);
  void take(NodeId from, const protocol::Push& push, const Payload& payload);
  void take(NodeId from, const protocol::PushQuery& query);
  void take(NodeId from, const protocol::Pull& pull);
  void take(NodeId from, const protocol::Decide& decide);
  void take(NodeId from, const protocol::Extension& extension, const Payload& payload);
  void take(NodeId from, const protocol::Ping& ping);
  void take(NodeId from, const protocol::Finish& finish);
  void take(NodeId from, const protocol::Copy& copy, const Payload& payload);

  HeldPush* find(const PushId& push);
  std::vector<HeldPush*> held_in_order();
  void forget(const PushId& push);
  bool carry_out(const protocol::Decide& decide);
  bool apply(const protocol::Update& update, bool is_sent);
  void note(std::string_view what, const std::vector<PushId>& pushes);
  void serve(const protocol::Recipient& recipient);
  void give_checkpoint(Step number);
  Payload parameters_and_state();
  const Payload& packed_snapshot();
  ServerView view() const { return {now_, version_, workers_, options_.retry, options_.give_up}; }
  void follow();
  void report(HeldPush& held);
  void report_again();
  void tell_decided();
  protocol::Register registration() const;
  void introduce();
  void fail(ExitCode exit_code, const std::string& why);
  void send(NodeId to, protocol::Message message, Payload payload = nullptr);

  ServerOptions options_;
  BufferPool& pool_;
  Outputs out_;
  Time now_{};
  bool stopped_ = false;
  bool coordinator_up_ = false;
  bool is_led_ = false;  // the coordinator has sent a decision since its link is up
  Time coordinator_heard_{};
  Time ticked_{};

  std::vector<float> parameters_;  // empty: not configured yet
  bool initialised_ = false;
  std::optional<optim::ShardOptimizer> optimizer_;
  protocol::Configure configure_;  // its own
  std::unique_ptr<PushMerger> merger_;
  Version version_ = 0;
  std::uint64_t decided_ = 0;
  std::uint64_t told_ = 0;                // the coordinator, of decisions carried out
  std::deque<protocol::Decide> last_;     // carried out here, and perhaps not yet by others
  protocol::RunProgress first_standing_;  // before the first decision
  std::uint64_t repeated_ = 0;

  WorkerTable<WorkerPushes> workers_;  // those that got parameters
  std::size_t held_count_ = 0;
  std::vector<PushId> unreported_;                    // held, and the coordinator has not heard
  Time report_due_ = Time::max();                     // no push is to be reported again before
  std::map<NodeId, protocol::Recipient> recipients_;  // the last question of each that is no worker
  // Who was sent parameters after its last Ping, on its present link.
  std::set<NodeId> served_;
  Payload snapshot_;  // of the parameters; null: they have moved since
  std::unique_ptr<compression::Compressor> compressor_;  // for workers; null: they get floats
  Payload compressed_;                                   // the snapshot as it travels to them
};

}  // namespace paceline::core
