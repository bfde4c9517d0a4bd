#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/base/time.h"
#include "paceline/core/batch_split.h"
#include "paceline/core/run_stats.h"
#include "paceline/core/saved_progress.h"
#include "paceline/protocol/messages.h"

// The weights alone are not enough to resume a run. Without the optimizer's state the next steps
// would differ, and without the settled positions the run would repeat or miss samples. This file
// has the form in memory, which both engines and the simulator use. store/checkpoint.h has the
// files.
namespace paceline::core {

// A checkpoint is the state of a run after one of its decisions. A run can go on from it with any
// number of workers and servers.
struct Checkpoint {
  // A shard is a part of the flat parameter vector. Each vector of the servers' optimizer follows
  // the parameters, and has the same length.
  struct Shard {
    std::uint64_t count = 0;  // parameters
    Payload values;           // float32 [(1 + vectors) * count]

    std::span<const float> parameters() const { return vector(0); }
    std::span<const float> vector(std::size_t index) const {  // Vector 0 is the parameters.
      return floats(values).subspan(index * count, count);
    }
    // The parameters count as one vector.
    std::size_t vectors() const { return count == 0 ? 0 : floats(values).size() / count; }
  };
  std::vector<Shard> shards;    // in order
  std::vector<Tensor> tensors;  // The model's tensors.
  std::string inputs;           // How to prepare the model's inputs.
  std::string start;  // Starting point of the first worker's script (protocol::Join::start).
  std::vector<protocol::OptimizerConfig> optimizer_configs;  // For the servers.
  std::vector<float> scalars;  // Of the servers' optimizer: equally many for each tensor.
  Payload optimizer;           // State of a lockstep script in its own format, or null.

  std::uint64_t seed = 0;  // Seed of the order of the samples.
  std::uint64_t dataset_size = 0;
  Version version = 0;
  std::uint64_t samples = 0;  // applied
  std::uint64_t samples_skipped = 0;
  std::vector<protocol::Range> settled;  // Applied or skipped positions of the stream.
  std::string policy;                    // SyncPolicy::spec(), or empty if unknown.
  protocol::PolicyState policy_state;
  std::vector<protocol::Fact> facts = {};  // What a resumed script is compared with (agreement.h).
  std::vector<Difference> edits = {};      // As in RunStats.
  std::string file = {};                   // Path of the model, if it was read from a disk.
  // Samples that the optimizer's state has not seen, because the weights come from a worker. If
  // there is no such state at all, this equals `samples`.
  std::uint64_t optimizer_lag = 0;
  std::optional<EvaluationStats> evaluation = {};  // Set only for a run's best model.

  SavedProgress saved_progress() const { return {samples, samples - optimizer_lag}; }
  // Passes `count` values of a vector to `take`, in slices. So shards in files stay out of memory.
  void read(std::size_t vector, std::uint64_t begin, std::uint64_t count,
            const std::function<void(std::span<const float>)>& take) const;
  // Converts positions to what people count: samples, or a script's batches.
  std::uint64_t in_units(std::uint64_t positions) const {
    return positions / BatchSplit::of(start).positions;
  }
  // Returns words such as "step 30". A C++ model has no script, and counts its updates.
  std::string position_text() const;
  protocol::RunProgress progress() const {
    return {samples, samples_skipped, settled, policy_state};
  }
};

// Returns the cost of a checkpoint, until a run has measured one.
Duration estimated_write_time(std::uint64_t model_bytes);

// Checks that a run with this model and training set can go on from the checkpoint. The error names
// the difference.
Status fits(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
            std::uint64_t dataset_size);

// Checks only that the checkpoint has these tensors, in any order.
Status has_tensors(const Checkpoint& checkpoint, std::span<const Tensor> tensors);

// Returns a copy of the flat parameter vector.
std::vector<float> parameters_of(const Checkpoint& checkpoint);

// Checks that training has not diverged. The error names the first trained tensor with a NaN or a
// positive infinity. Negative infinity is allowed, because models use it as a mask.
Status check_finite(const Checkpoint& checkpoint);
// Checks only these values, which the flat model has from `begin` on.
Status check_finite(std::span<const Tensor> tensors, std::uint64_t begin,
                    std::span<const float> values, Version version);

std::string sha256_of(const Checkpoint& checkpoint);  // Hashes only the parameters.

// Whether one optimizer can go on from the state of the other. Their hyperparameters may differ,
// because a scheduler changes them.
bool keep_same_state(const protocol::OptimizerConfig& one, const protocol::OptimizerConfig& other);

// Returns a server's part of the checkpoint: `count` parameters from `begin` on, followed by the
// optimizer's vectors. The run's `tensors` must fit the checkpoint, but may have another order. If
// `optimizer_configs` keep other state than the checkpoint's, the result has only the parameters.
Payload part_of(const Checkpoint& checkpoint, std::span<const Tensor> tensors, std::uint64_t begin,
                std::uint64_t count,
                const std::vector<protocol::OptimizerConfig>& optimizer_configs,
                const MakeDraft& make_draft = make_memory_draft);

// Returns the optimizer's scalars in the order of `tensors`, which must fit the checkpoint.
std::vector<float> scalars_of(const Checkpoint& checkpoint, std::span<const Tensor> tensors);

// Copies the optimizers' state and the edits from an earlier checkpoint of the run. Does nothing if
// that checkpoint has another model.
void take_optimizers(Checkpoint& checkpoint, const Checkpoint& earlier,
                     const MakeDraft& make_draft = make_memory_draft);

}  // namespace paceline::core
