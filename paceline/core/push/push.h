#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "paceline/algo/optim/optimizer.h"
#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/base/worker_table.h"
#include "paceline/core/io.h"
#include "paceline/core/worker/gradient_source.h"
#include "paceline/protocol/messages.h"

// What a worker sends to the servers for a step, and how the servers turn the pushes of one update
// into one step. Each kind of push is one file with a PushMaker and a PushMerger. Whole gradients
// are in plain_push.cc, code words and sketches in paceline/core/push/coded. The change that local
// steps make (local_push.cc) has a maker only: for the servers it is a gradient.
namespace paceline::core {

class CodeLibrary;  // codes.h

// ---- the worker's side ----

// What a worker knows when it joins a run.
struct MakerOptions {
  WorkerId worker;
  std::uint64_t dataset_size = 0;       // training samples
  std::uint64_t seed = 0;               // protocol::Welcome::seed
  std::vector<protocol::Shard> shards;  // in order
  std::vector<Tensor> tensors;          // of the flat vector, in order
  protocol::Coding coding;
  protocol::OptimizerConfig local;  // no name: the worker makes no local steps
  Compression compression = Compression::Float32;
  bool own_steps = false;      // GradientSource::own_steps() is not null
  BufferPool* pool = nullptr;  // outlives the maker
};

protocol::OptimizerConfig rule_of(const optim::OptimizerConfig& config);
optim::OptimizerConfig config_of(const protocol::OptimizerConfig& rule);

// Makes a worker's pushes, from its join until it has to join again.
class PushMaker {
 public:
  virtual ~PushMaker() = default;

  // Any thread may call these two.
  // How many samples of a lease one step uses: a batch.
  virtual std::uint64_t samples_a_step(const protocol::Lease& lease) const { return lease.batch; }
  virtual bool makes_local_steps() const { return false; }
  // How many gradients a step of `count` samples computes, one after the other.
  virtual std::uint32_t gradients(std::uint64_t count, std::uint64_t batch) const;

  // Only the thread that computes calls these two.
  // If `cancelled` becomes true, make() stops after the gradient that it is computing, and nobody
  // uses its result.
  virtual GradientComputed make(GradientSource& source, const Compute& compute,
                                const std::atomic<bool>& cancelled) = 0;
  // A server asks for more of the push that make() made last. Null: the maker cannot answer that.
  virtual Result<Payload> more(std::uint32_t server, const protocol::Extend& question);
  // With local steps: the state of the optimizer, in a format of its own. Null: it has none.
  virtual Payload optimizer(GradientSource&) { return nullptr; }
  // Goes on from such a state of another worker. One that does not fit changes nothing.
  virtual void set_optimizer(GradientSource&, const Payload&) {}
};

// Drivers call these on the thread that computes, to carry out the worker's outputs of that name.
// If memory runs out, the result has an error.
GradientComputed carry_out(const Compute& compute, GradientSource& source,
                           const std::atomic<bool>& cancelled);
MoreComputed carry_out(const ComputeMore& more);
OptimizerRead carry_out(const ReadOptimizer& read, GradientSource& source);
void carry_out(const WriteOptimizer& write, GradientSource& source);

// Makes pushes of the kind that the run's coding names. If codes is null, a run with a code is an
// error.
Result<std::shared_ptr<PushMaker>> make_push_maker(const MakerOptions& options,
                                                   const CodeLibrary* codes);

// ---- the server's side ----

// A push that waits for a decision.
struct HeldPush {
  PushId push;
  std::uint64_t samples = 0;
  std::uint64_t weight = 0;  // 0: the push has no payload
  Payload payload;
  std::vector<float> rates;  // as protocol::Push
  std::uint64_t failed = 0;  // as protocol::Push
  Version version = 0;       // that its worker was released with
  Time reported{};           // when the server last told the coordinator of it
  Duration wait{};           // until the server tells it again; 0: it has not told it yet
};

// The push that a worker makes from these parameters.
inline PushId push_of(const protocol::Recipient& worker) {
  return {{worker.node.index}, worker.incarnation, worker.step};
}

// What a server knows of one worker.
struct WorkerPushes {
  std::vector<HeldPush> held;
  std::optional<PushId> last_decided;           // the newest one; older ones come too late
  std::optional<PushId> last_come;              // the newest that arrived; it may arrive again
  std::optional<protocol::Recipient> released;  // the step that the worker last got parameters for
  Version version = 0;                          // of these parameters
  bool is_over = false;                         // as protocol::Given

  HeldPush* find(const PushId& push);
  const HeldPush* find(const PushId& push) const;
  bool is_decided(const PushId& push) const;
  // The worker has the parameters of a step, and its push has not arrived yet.
  bool is_computing() const;
};

// What a merger sees of its server.
struct ServerView {
  Time now{};
  Version version = 0;
  const WorkerTable<WorkerPushes>& workers;
  Duration retry;    // ask again after that time without an answer
  Duration give_up;  // fail after that time without any answer
};

// Turns pushes into the mean of their gradients, for one server.
class PushMerger {
 public:
  virtual ~PushMerger() = default;

  // Checks a push that arrives. bytes: the size of its payload. The server tells an error to the
  // worker, which then ends.
  virtual Status check(const protocol::Push& push, std::size_t bytes, Version version) = 0;

  // Calls take() with the weighted mean of the update's gradients. It does so block by block, in
  // any order, and each number of the shard comes once. Blocks are small enough to stay in the
  // cache. first: the index of the block's first number in the shard. pushes: those of the update,
  // in its order. update.weight is above 0.
  using Take = std::function<void(std::size_t first, std::span<const float> mean)>;
  virtual Status merge(const protocol::Update& update, std::span<const HeldPush* const> pushes,
                       const Take& take) = 0;

  // ---- Some kinds may have to ask workers for more than their pushes (sketches) ----

  // What workers are to push for the next version. The server sends it with the parameters.
  virtual std::vector<Ranks> ranks() const { return {}; }
  // A worker's answer. The server logs an error.
  virtual Status take(const ServerView&, const protocol::Extension&, const Payload&) { return {}; }
  // The server calls this after each push, answer and decision, and on each tick. The merger looks
  // at everything again and asks workers for what is missing. An error ends the server.
  virtual Status follow(const ServerView&, Outputs&) { return {}; }
  // True: the server does not tell the coordinator of new pushes yet.
  virtual bool holds_back() const { return false; }
};

Result<std::unique_ptr<PushMerger>> make_push_merger(const protocol::Configure& configure,
                                                     const CodeLibrary* codes);

}  // namespace paceline::core
