#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/protocol/messages.h"

namespace paceline::core {

// A run after one of its decisions: all that it takes to go on from there, with any number of
// workers and servers.
struct Checkpoint {
  // A part of the flat parameter vector. Behind it, as many numbers again for each vector that the
  // servers' optimizer keeps.
  struct Shard {
    std::uint64_t count = 0;  // parameters
    Payload numbers;          // float32 [(1 + vectors) * count]

    std::span<const float> parameters() const { return vector(0); }
    std::span<const float> vector(std::size_t index) const {  // 0: the parameters
      return floats(numbers).subspan(index * count, count);
    }
    // With the parameters.
    std::size_t vectors() const { return count == 0 ? 0 : floats(numbers).size() / count; }
  };
  std::vector<Shard> shards;                     // in order
  std::vector<Tensor> tensors;                   // what the model is made of
  std::string inputs;                            // as protocol::Join
  std::string start;                             // as protocol::Welcome
  std::vector<protocol::OptimizerConfig> rules;  // of the servers' optimizer
  std::vector<float> scalars;                    // as protocol::Parameters
  Payload optimizer;  // of a worker, as protocol::OptimizerState; null: none

  std::uint64_t seed = 0;  // of the order of the samples
  std::uint64_t dataset_size = 0;
  Version version = 0;
  std::uint64_t samples = 0;  // applied
  std::uint64_t samples_skipped = 0;
  std::vector<protocol::Range> settled;  // positions of the run's stream: applied or set aside
  std::uint64_t local_steps = 1;
  std::string policy;  // SyncPolicy::spec(); empty: not known
  protocol::PolicyState policy_state;

  protocol::RunProgress standing() const {
    return {samples, samples_skipped, settled, policy_state};
  }
};

// Can a run with this model and training set go on from there? The error names the difference.
Status fits(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
            std::uint64_t dataset_size);

// What a server goes on with: `count` parameters from `begin` on, and the optimizer's vectors
// behind them. tensors: of the run, which may come in another order than in the checkpoint, and
// fit. rules: if they are others than then, only the parameters.
MutablePayload part_of(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
                       std::uint64_t begin, std::uint64_t count,
                       const std::vector<protocol::OptimizerConfig>& rules);

// Gives it what the optimizers kept in an earlier one of the same run. Nothing, if that one is of
// another model.
void take_optimizers(Checkpoint& checkpoint, const Checkpoint& earlier);

}  // namespace paceline::core
