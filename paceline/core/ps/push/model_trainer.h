#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "paceline/algo/optim/shard_optimizer.h"
#include "paceline/core/gradient_source.h"
#include "paceline/core/ps/push/trainer.h"

namespace paceline::core::ps {

// This Trainer drives a model that only computes gradients: a LibTorch module, an Eigen network or
// the simulator's objective. It finds the samples of a batch (SampleOrder), and it makes local
// steps with the run's optimizer.
//
// It never copies the model. Local steps need memory for one gradient and the optimizer's state.
class ModelTrainer final : public Trainer {
 public:
  // `source` outlives the trainer. `dataset_size` counts the training samples and is at least 1.
  ModelTrainer(GradientSource& source, std::uint64_t dataset_size, std::string inputs = {});

  const TrainerInfo& info() const override { return info_; }
  void initial_parameters(std::span<float> parameters) override;
  Result<BatchResult> compute_gradient(const BatchRequest& batch, ConstShards parameters,
                                       Shards gradient) override;
  Status reset_optimizer(const LocalOptimizer& optimizer) override;
  void load_model(Shards model) override { model_.assign(model.begin(), model.end()); }
  Result<BatchResult> local_step(const BatchRequest& batch, float lr) override;
  void read_model(Shards model) override;
  Payload read_optimizer() override;
  void write_optimizer(const Payload& state) override;

 private:
  struct Shard {
    std::uint64_t begin = 0;
    std::uint64_t count = 0;
    optim::ShardOptimizer optimizer;
    MutablePayload gradient;
  };

  GradientSource& source_;
  std::uint64_t dataset_size_;
  std::vector<Shard> shards_;
  std::vector<std::span<float>> model_;  // The caller of load_model() owns the memory.
  TrainerInfo info_;
};

}  // namespace paceline::core::ps
