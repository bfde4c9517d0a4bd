#pragma once

#include <atomic>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/base/time.h"
#include "paceline/core/gradient_source.h"
#include "paceline/core/io.h"
#include "paceline/core/memory_need.h"
#include "paceline/protocol/messages.h"

namespace paceline::parameter_server {

// A trainer tells the run this about itself. The worker copies it into protocol::Join, which
// explains each field.
struct TrainerInfo {
  std::vector<Tensor> tensors;
  std::uint64_t dataset_size = 0;  // Positions of the run's stream in an epoch.
  std::string inputs = {};
  std::uint64_t reads_ahead = 0;
  std::string untrained = {};
  std::vector<protocol::OptimizerConfig> optimizer_configs = {};
  std::string start = {};
  std::uint64_t max_steps = 0;
  protocol::Profile profile = {};
  core::OwnMemory memory = {};  // Not sent.
  bool has_script_state = false;
  protocol::DataPartitions partitions = {};
  core::ModelDevice device = {};  // Not sent.
  bool audits = false;  // The worker is not ready before its script has sent protocol::Audited.

  std::uint64_t parameter_count() const { return float_count(tensors); }
};

// The servers' optimizer starts from this state, in the layout of optim::ShardOptimizer.
struct OptimizerStart {
  Payload vectors;  // Each vector has one float32 for each parameter. Null means a fresh optimizer.
  std::vector<float> scalars;
};

// A batch is a range of positions in the run's stream. The trainer finds the data by itself.
struct BatchRequest {
  std::uint64_t seed = 0;  // The run's seed, which decides the order of the data.
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  // Becomes true when nobody needs the result. The trainer may then stop with an error.
  const std::atomic<bool>& cancelled;
  core::OnFinal on_final = {};  // May be empty.
  // If set, receives the loss of a batch that fails because its gradient is not finite.
  float* failed_loss = nullptr;
  // Unless this is empty, the batch has only the range's samples of these partitions of the data.
  std::span<const std::uint32_t> partitions = {};
  // A trainer with a copy of its own must take the changed rows, even if the batch is cancelled.
  std::span<const core::Table> tables = {};
  std::span<core::RowGradient> table_gradients = {};  // [tables] Output. They start without rows.
};

struct BatchResult {
  float loss = 0;   // The mean over the batch, before any update.
  Duration took{};  // The trainer's own timing. With 0, the worker times the batch.
  // A trainer with its own schedule gives an entry for each parameter group.
  std::vector<protocol::Hyperparameters> hyperparameters = {};
  protocol::Reduction reduction = {};
  std::vector<protocol::Finding> findings = {};  // All so far, oldest first.
  // Of the gradient's trained dense tensors. A trainer that knows it saves the worker a pass.
  std::optional<double> squared_norm = {};
};

// Views of the flat float32 parameter vector without its tables, with one span for each shard.
using Shards = std::span<const std::span<float>>;
using ConstShards = std::span<const std::span<const float>>;

// A Trainer owns a worker's model and data, and computes batches. ModelTrainer implements it for
// LibTorch, Eigen and the simulator. python_bridge implements it for a Python script, and
// sim::Script emulates such a script.
//
// Only the worker's compute thread calls a trainer, except for info(). Every call may block. An
// error fails one batch, and the trainer stays usable.
class Trainer {
 public:
  virtual ~Trainer() = default;

  virtual const TrainerInfo& info() const = 0;
  // The worker calls these two once, before it joins.
  virtual void initial_parameters(std::span<float> parameters) = 0;
  virtual OptimizerStart optimizer_start() { return {}; }

  // Gives the servers' exact weights for a step whose `parameters` are quantized, or nothing. A
  // trainer needs them only if it may save its model.
  virtual void offer_exact(const std::vector<Payload>& /*shards*/) {}

  // A trainer whose gradient lies in payloads already returns them, one for each shard. Its
  // compute_gradient() then gets no place to write to.
  virtual std::vector<core::PushPart> finished_gradient() const { return {}; }

  // Writes the gradient of the batch's mean loss at `parameters`. A gradient that is not finite is
  // an error. Code::Corruption says that the worker's data is damaged, and ends the worker.
  virtual Result<BatchResult> compute_gradient(const BatchRequest& batch, ConstShards parameters,
                                               Shards gradient) = 0;
};

}  // namespace paceline::parameter_server
