#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/base/worker_table.h"
#include "paceline/core/outbox.h"
#include "paceline/optim/shard_optimizer.h"
#include "paceline/parameter_server/push/dense_values.h"
#include "paceline/parameter_server/push/trainer.h"
#include "paceline/parameter_server/tables/row_codec.h"
#include "paceline/protocol/messages.h"

// A gradient code changes what a worker computes and how a server gets the mean. It does not change
// how pushes are held, repeated and decided. The two interfaces here keep these matters apart.
// Otherwise each code would need its own worker and server, with all their handling of faults.
//
// A push is what a worker sends to the servers for one step, with one payload for each shard. It is
// one gradient or a coded sum of gradients (coded/). Each kind has a GradientEncoder for
// the worker and a PushMerger for the server.
namespace paceline::parameter_server {

class CodeLibrary;  // codes.h

Error no_code_for_tables(const std::string& code);
Error no_lossy_pushes();

// Merges the hyperparameters of another gradient of the same update into `chosen`. That gradient
// has `share` of the weight of both, and the learning rates get the same mean. Without a share the
// highest rate counts, because a skipped step has a rate of 0. A tensor stays skipped only if both
// gradients lack it.
void merge_hyperparameters(std::vector<protocol::Hyperparameters>& chosen,
                           std::span<const protocol::Hyperparameters> other,
                           std::optional<double> share = {});

// ---- the worker's side ----

// A worker knows this once the coordinator has welcomed it.
struct EncoderOptions {
  WorkerId worker;
  std::uint64_t seed = 0;               // The run's seed.
  std::vector<protocol::Shard> shards;  // In the order of the flat vector.
  std::vector<Tensor> tensors;
  protocol::Coding coding;
  BufferPool* pool = nullptr;                       // Must outlive the encoder.
  std::vector<std::uint64_t> partition_sizes = {};  // See protocol::DataPartitions.
  processing::Processor* processor = &processing::serial_processor();  // Like `pool`.
};

// The result refers to `groups`.
std::vector<optim::Hyperparameters> for_optimizer(
    std::span<const protocol::Hyperparameters> groups);

// An encoder makes the pushes of one incarnation of a worker.
class GradientEncoder {
 public:
  virtual ~GradientEncoder() = default;

  // Any thread may call these two.
  // Returns the share of a batch's samples that each gradient covers.
  virtual double share() const { return 1; }
  // Counts the gradients that a step of `count` samples computes, one after the other.
  virtual std::uint32_t gradients(std::uint64_t count, std::uint64_t batch) const;

  // Only the compute thread calls the others.
  // If `cancelled` becomes true, make() stops after the gradient that it is computing, and nobody
  // uses its result.
  virtual core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                                      const std::atomic<bool>& cancelled) = 0;
  // Answers a server that asks for more of the last push. Returns null if it has no answer.
  virtual Result<Payload> more(std::uint32_t server, const protocol::Extend& question);
};

std::vector<std::span<const float>> views_of(const std::vector<Payload>& shards);
// Returns the squared norms of the dense tensors in a flat vector.
optim::Squares squares_of(processing::Processor& processor, ConstShards shards,
                          std::span<const Tensor> tensors);

// Drivers call these on the compute thread, to carry out the worker's outputs of the same name.
// If memory runs out, the result has an error.
core::GradientComputed carry_out(const core::Compute& compute, Trainer& trainer,
                                 const std::atomic<bool>& cancelled);
core::MoreComputed carry_out(const core::ComputeMore& more);

// Makes one float32 gradient, without a code, compression or tables.
std::shared_ptr<GradientEncoder> make_plain_encoder(const EncoderOptions& options);
// Makes pushes of the kind that the run's coding names. If codes is null, a run with a code is an
// error.
Result<std::shared_ptr<GradientEncoder>> make_gradient_encoder(const EncoderOptions& options,
                                                               const CodeLibrary* codes);

// ---- the server's side ----

// A server holds a push until the coordinator has decided about it.
struct HeldPush {
  PushId push;
  std::uint64_t samples = 0;
  Payload payload;  // The dense values. Without a code, null if there are none or no samples.
  std::vector<protocol::Hyperparameters> hyperparameters;
  std::uint64_t failed = 0;
  double norm = 0;
  Version version = 0;  // Version from which its worker started.
  protocol::Reduction reduction = {};
  protocol::Arrival arrival = {};
  RowSection rows = {};                     // Empty if the push has no samples.
  bool begins_next = false;                 // See protocol::Push.
  std::vector<kernels::Piece> pieces = {};  // Of a compressed payload.
  Time reported{};                          // Time of the last report to the coordinator.
  Duration wait{};                          // Delay until the next report. 0 before the first.

  DenseValues values() const { return {payload, pieces}; }
};

// Names the push that a worker makes from these parameters.
inline PushId push_of(const protocol::Recipient& worker) {
  return {{worker.node.index}, worker.incarnation, worker.step};
}

// A server knows this about each worker.
struct WorkerPushes {
  std::vector<HeldPush> held;
  std::optional<PushId> last_decided;           // Older pushes arrive too late.
  std::optional<PushId> last_come;              // It may arrive again.
  std::optional<protocol::Recipient> released;  // Last step for which the worker got parameters.
  Version version = 0;                          // Version of those parameters.
  bool is_over = false;    // A later push was dropped, so this incarnation has ended.
  bool is_served = false;  // It got parameters after its last Ping, on its present link.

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
  Duration retry;    // Time without an answer until the merger asks again.
  Duration give_up;  // Time without any answer until the merger fails.
  Time led_since{};  // Start of the time that counts for `give_up`.
};

// A merger turns pushes into the mean of their gradients, for one server.
class PushMerger {
 public:
  virtual ~PushMerger() = default;

  // Checks an arriving push. The server sends an error to the worker, which then ends.
  virtual Status check(const protocol::Push& push, const DenseValues& values, Version version) = 0;

  // Calls take() with the weighted mean of the update's gradients. It may do so in several ranges,
  // in any order. Each dense value of the shard and each touched row comes once. `first` is the
  // range's offset in the shard. `pushes` are in the order of the update, whose weight is above 0.
  // Clipping merges an update twice, and gets the same mean.
  using Take = std::function<void(std::size_t first, const optim::Mean& mean)>;
  virtual Status merge(const protocol::Update& update, std::span<const HeldPush* const> pushes,
                       const Take& take) = 0;
  // Whether only kernels read the pushes, which may then lie on a GPU.
  virtual bool uses_only_kernels() const { return false; }

  // ---- Low-rank kinds decode before the decision, and sketches may need more than the pushes ----

  // The shard has applied the mean, so the next pushes belong to the next version.
  virtual void end_update() {}
  // Workers encode the next version with these ranks. The server sends them with the parameters.
  virtual std::vector<std::uint32_t> ranks() const { return {}; }
  // Takes a worker's answer. The server logs an error.
  virtual Status take(const ServerView&, const protocol::Extension&, const Payload&) { return {}; }
  // The server calls this after each push, answer and decision, and on each tick. The merger looks
  // at everything again and asks workers for what is missing. An error ends the server.
  virtual Status follow(const ServerView&, core::Outbox&) { return {}; }
  // While this is true, the server does not report new pushes to the coordinator.
  virtual bool holds_back() const { return false; }
};

Result<std::unique_ptr<PushMerger>> make_push_merger(const protocol::Configure& configure,
                                                     const CodeLibrary* codes);

}  // namespace paceline::parameter_server
