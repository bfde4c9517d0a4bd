#pragma once

#include <algorithm>
#include <cstdint>

namespace paceline::core {

enum class ModelPart : std::uint8_t { Weights, Optimizer };

// How far the training in a checkpoint, or in all checkpoints of a host, has come. Both numbers
// count as Checkpoint::samples does, and 0 means that there is nothing. They differ because a
// worker of the parameter server has the weights, but not the optimizer's state.
struct SavedProgress {
  std::uint64_t weights = 0;
  std::uint64_t optimizer = 0;

  std::uint64_t of(ModelPart part) const {
    return part == ModelPart::Weights ? weights : optimizer;
  }
  // Returns true if at least one part is newer.
  bool exceeds(const SavedProgress& other) const {
    return weights > other.weights || optimizer > other.optimizer;
  }
  void raise_to(const SavedProgress& other) {
    weights = std::max(weights, other.weights);
    optimizer = std::max(optimizer, other.optimizer);
  }
  bool operator==(const SavedProgress&) const = default;
};

}  // namespace paceline::core
