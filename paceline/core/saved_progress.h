#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>

namespace paceline::core {

// Weights and Optimizer are the parts of a checkpoint. The best model is a file of its own.
enum class ModelPart : std::uint8_t { Weights, Optimizer, BestModel };

// How far the training in a checkpoint, or in all checkpoints of a host, has come. Both numbers
// count as Checkpoint::samples does, and 0 means that there is nothing. They differ because a
// worker of the parameter server has the weights, but not the optimizer's state.
struct SavedProgress {
  std::uint64_t weights = 0;
  std::uint64_t optimizer = 0;
  std::optional<double> best_loss = {};  // Test loss of the host's best model, if it has one.

  // `part` is a part of a checkpoint.
  std::uint64_t of(ModelPart part) const {
    return part == ModelPart::Weights ? weights : optimizer;
  }
  // Returns true if at least one part of the checkpoint is newer.
  bool exceeds(const SavedProgress& other) const {
    return weights > other.weights || optimizer > other.optimizer;
  }
  bool has_better_model(const SavedProgress& other) const {
    return best_loss && (!other.best_loss || *best_loss < *other.best_loss);
  }
  void forget_checkpoints() { weights = optimizer = 0; }
  void raise_to(const SavedProgress& other) {
    weights = std::max(weights, other.weights);
    optimizer = std::max(optimizer, other.optimizer);
    if (other.has_better_model(*this)) best_loss = other.best_loss;
  }
  bool operator==(const SavedProgress&) const = default;
};

// The best model on the disk of another host.
struct RemoteBestModel {
  std::string machine;
  double loss = 0;
};

}  // namespace paceline::core
