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
#include "paceline/core/memory_need.h"
#include "paceline/protocol/messages.h"

namespace paceline::core::ps {

// A trainer tells the run this about itself. The worker copies it into protocol::Join, which
// explains each field.
struct TrainerInfo {
  std::vector<Tensor> tensors;
  std::uint64_t dataset_size = 0;  // The run's stream has this many positions in an epoch.
  std::string inputs = {};
  std::uint64_t reads_ahead = 0;
  std::string untrained = {};
  std::vector<protocol::OptimizerConfig> optimizer_configs = {};
  std::string policy = {};
  std::optional<std::uint64_t> local_steps = {};
  std::string start = {};
  std::uint64_t max_steps = 0;
  bool keeps_optimizer = false;  // Its optimizer's state survives when the worker joins again.
  protocol::Profile profile = {};
  OwnMemory memory = {};  // It does not travel.

  std::uint64_t parameter_count() const {
    std::uint64_t count = 0;
    for (const Tensor& tensor : tensors) count += tensor.size();
    return count;
  }
};

// The servers' optimizer starts from this state, in the layout of optim::ShardOptimizer.
struct OptimizerStart {
  Payload vectors;  // Each vector has one float32 for each parameter. Null means a fresh optimizer.
  std::vector<float> scalars;
};

// The run configures this optimizer for local steps.
struct LocalOptimizer {
  protocol::OptimizerConfig config;
  std::vector<protocol::Shard> shards;  // The model is cut like this.
};

// A batch is a range of positions in the run's stream. The trainer finds the data by itself.
struct BatchRequest {
  std::uint64_t seed = 0;  // The run's seed decides the order of the data.
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  // It becomes true when nobody needs the result. The trainer may then stop with an error.
  const std::atomic<bool>& cancelled;
};

struct BatchResult {
  float loss = 0;     // This is the mean over the batch, before any update.
  Duration took{};    // The trainer's own timing counts. With 0, the worker times the batch.
  Duration waited{};  // The trainer waited this long for the run before it began.
  // A trainer with its own schedule gives the learning rate of each parameter group with a
  // gradient.
  std::vector<float> rates = {};
  bool is_declined = false;  // The trainer's program has ended, so it did not train the batch.
};

// These are views of the flat float32 parameter vector, with one span for each shard.
using Shards = std::span<const std::span<float>>;
using ConstShards = std::span<const std::span<const float>>;

// A Trainer owns a worker's model and data, and computes batches. ModelTrainer implements it for
// LibTorch, Eigen and the simulator. trainers/embedded implements it for a Python script, and
// sim::Script imitates such a script.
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

  // Writes the gradient of the batch's mean loss at `parameters`. A gradient that is not finite is
  // an error.
  virtual Result<BatchResult> compute_gradient(const BatchRequest& batch, ConstShards parameters,
                                               Shards gradient) = 0;

  // ---- local steps ----

  // Starts a fresh optimizer. A trainer that has its own optimizer keeps that one.
  virtual Status reset_optimizer(const LocalOptimizer& optimizer) = 0;
  // The next local steps start from `model`. The trainer may train in this memory, so the caller
  // keeps it alive, and calls read_model() before it looks at it.
  virtual void load_model(Shards model) = 0;
  // Moves the model by one optimizer step. A trainer that has its own schedule ignores `lr`.
  virtual Result<BatchResult> local_step(const BatchRequest& batch, float lr) = 0;
  virtual void read_model(Shards model) = 0;
  // Returns the optimizer's state in the trainer's own format, or null if it has none.
  virtual Payload read_optimizer() = 0;
  // Takes over the state of another worker. A state that does not fit changes nothing. With
  // null, a trainer that has its own optimizer resets it, because garbage has spoiled it.
  virtual void write_optimizer(const Payload& state) = 0;
};

}  // namespace paceline::core::ps
