#pragma once

#include <atomic>
#include <vector>

#include "paceline/optim/prediction.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server {

// The compute thread's side of computing ahead (ADR 38). It computes each gradient at predicted
// weights, and averages it with the step's earlier ones.
//
// Invariant: only the trainer sees the predicted weights. No payload has them.
class Predictor {
 public:
  // What a pass needs beside its core::Compute, whose parameters are always pulled ones.
  struct Pass {
    enum class Weights : std::uint8_t {
      Fresh,     // The parameters lack none of the worker's gradients.
      Rebased,   // They lack those of the last step. This is a step's first pass.
      Continued  // They are those of the last pass.
    };
    Weights weights = Weights::Fresh;
    protocol::Lookahead terms;
    std::vector<core::PushPart> mean = {};  // Of the step's earlier gradients, if it has any.
    double mean_weight = 0;
  };

  explicit Predictor(EncoderOptions options) : options_(std::move(options)) {}

  // The result describes this pass alone, but its parts have the mean of the step's gradients.
  core::GradientComputed compute(Trainer& trainer, const core::Compute& compute, const Pass& pass,
                                 const std::atomic<bool>& cancelled);

 private:
  struct Shard {
    std::vector<ShardPart> parts;
    optim::Prediction prediction;
    processing::Vector weights;
  };

  Status allocate(const protocol::Lookahead& terms);
  void predict(const core::GradientComputed& computed, const protocol::Lookahead& terms);
  void average(core::GradientComputed& computed, const Pass& pass) const;

  EncoderOptions options_;
  std::vector<Shard> shards_;  // Empty before the first pass.
};

// Returns the weight of a gradient in a mean. A script may count tokens instead of samples.
double weight_of(const core::GradientComputed& computed);

}  // namespace paceline::parameter_server
