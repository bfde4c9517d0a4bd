#pragma once

#include <span>

#include "paceline/optim/shard_optimizer.h"

// A worker that computes ahead has gradients which its weights lack. Its next gradient would repeat
// their correction, and so would those of all other workers. So it first moves its copy of the
// weights by a part of what the run will probably do meanwhile (ADR 38).
//
// A gradient moves the copy as far as it will move the model in its own update, as if all workers
// had found the same one. The servers' momentum is unknown here, and so plays no part. Under Adam,
// the second moment comes from the worker's own gradients.
namespace paceline::optim {

// Whether a worker's own gradients are enough to predict this rule. The steps of all but SGD and
// plain Adam depend on the past of the run, which a worker may have missed.
bool is_predictable(const OptimizerConfig& config);

// Predicts one shard. It keeps 4 bytes for each parameter under SGD, and 12 under Adam.
class Prediction {
 public:
  // The other workers' gradients differ from the worker's own, so it trusts only this fraction.
  static constexpr double kTrust = 0.5;

  // Says how the servers will apply a gradient.
  struct Update {
    double lr = 0;           // The learning rate of a whole step.
    double share = 1;        // The gradient's samples over those of a step.
    double behind = 0;       // See Backdating.
    double speed_share = 1;  // The worker's speed over the sum of all speeds.
    Clipping clipping = {};
  };

  // The arguments are those of ShardOptimizer::make().
  static Result<Prediction> make(std::span<const OptimizerConfig> configs, std::size_t size,
                                 std::span<const ShardPart> parts,
                                 processing::Processor& processor = processing::serial_processor());

  // In the next three calls, `weights` is the same copy, which nobody else changes.
  // The pulled weights lack no gradient.
  void reset(std::span<float> weights, std::span<const float> pulled);
  // The pulled weights lack only the gradients since the last reset() or rebase().
  void rebase(std::span<float> weights, std::span<const float> pulled);
  // `groups` has an entry for each parameter group.
  void add(std::span<float> weights, std::span<const float> gradient, const Update& update,
           std::span<const Hyperparameters> groups);

 private:
  Prediction(ShardOptimizer optimizer, std::size_t size, processing::Processor& processor)
      : processor_(&processor),
        optimizer_(std::move(optimizer)),
        start_(processor.allocate(size)) {}

  processing::Processor* processor_;
  ShardOptimizer optimizer_;  // Has neither momentum nor weight decay.
  processing::Vector start_;  // The copy after the last reset() or rebase().
};

}  // namespace paceline::optim
