#pragma once

#include <memory>
#include <span>
#include <utility>

#include "paceline/parameter_server/push/trainer.h"

namespace paceline::sim {

// Makes another trainer ask for clipping, like a script that calls clip_grad_norm_.
class ClippingTrainer final : public parameter_server::Trainer {
 public:
  ClippingTrainer(std::unique_ptr<Trainer> trainer, float max_norm)
      : trainer_(std::move(trainer)), max_norm_(max_norm) {}

  const parameter_server::TrainerInfo& info() const override { return trainer_->info(); }
  void initial_parameters(std::span<float> parameters) override {
    trainer_->initial_parameters(parameters);
  }
  Result<parameter_server::BatchResult> compute_gradient(
      const parameter_server::BatchRequest& batch, parameter_server::ConstShards parameters,
      parameter_server::Shards gradient) override {
    auto result = trainer_->compute_gradient(batch, parameters, gradient);
    if (result) result->reduction.max_norm = max_norm_;
    return result;
  }

 private:
  std::unique_ptr<Trainer> trainer_;
  float max_norm_;
};

}  // namespace paceline::sim
