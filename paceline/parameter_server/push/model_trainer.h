#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "paceline/core/gradient_source.h"
#include "paceline/parameter_server/push/trainer.h"
#include "paceline/processing/processor.h"

namespace paceline::parameter_server {

// A Trainer for a model that only computes gradients: a LibTorch module, an Eigen network or the
// simulator's objective. It finds the samples of a batch (PartitionedOrder), and copies no model.
class ModelTrainer final : public Trainer {
 public:
  // `source` outlives the trainer. `dataset_size` counts the training samples and is at least 1.
  ModelTrainer(core::GradientSource& source, std::uint64_t dataset_size, std::string inputs = {},
               protocol::DataPartitions partitions = {},
               processing::Processor& processor = processing::serial_processor());

  const TrainerInfo& info() const override { return info_; }
  void initial_parameters(std::span<float> parameters) override;
  Result<BatchResult> compute_gradient(const BatchRequest& batch, ConstShards parameters,
                                       Shards gradient) override;

 private:
  Result<std::vector<std::uint64_t>> samples_of(const BatchRequest& batch) const;

  core::GradientSource& source_;
  processing::Processor& processor_;
  TrainerInfo info_;
};

}  // namespace paceline::parameter_server
