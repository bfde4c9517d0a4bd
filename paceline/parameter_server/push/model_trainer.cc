#include "paceline/parameter_server/push/model_trainer.h"

#include <algorithm>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/core/sample_order.h"

namespace paceline::core::ps {

ModelTrainer::ModelTrainer(GradientSource& source, std::uint64_t dataset_size, std::string inputs)
    : source_(source),
      info_{
          .tensors = source.tensors(), .dataset_size = dataset_size, .inputs = std::move(inputs)} {}

void ModelTrainer::initial_parameters(std::span<float> parameters) {
  source_.initial_parameters(parameters);
}

Result<BatchResult> ModelTrainer::compute_gradient(const BatchRequest& batch,
                                                   ConstShards parameters, Shards gradient) {
  if (batch.cancelled) return fail(Code::Cancelled, "the gradient was cancelled");
  // The seed depends on the position alone, so dropout is the same whoever computes the batch.
  GradientTask task{.samples = std::vector<std::uint64_t>(batch.count),
                    .parameters = {parameters.begin(), parameters.end()},
                    .gradient = {gradient.begin(), gradient.end()},
                    .seed = Rng(batch.seed).stream("batch", batch.begin).next(),
                    .cancelled = &batch.cancelled,
                    .on_final = batch.on_final};
  const SampleOrder order(batch.seed, info_.dataset_size);
  for (std::uint64_t i = 0; i < batch.count; ++i)
    task.samples[i] = order.sample_at(batch.begin + i);
  auto result = source_.gradient(task);
  if (!result) return fail(result.error());
  if (!result->is_finite) {
    result->is_finite = std::ranges::all_of(gradient, [](auto shard) { return is_finite(shard); });
  }
  if (*result->is_finite) return BatchResult{.loss = result->loss};
  if (batch.failed_loss != nullptr) *batch.failed_loss = result->loss;
  return fail(Code::InvalidArgument,
              cat("the gradient is not finite (loss ", static_cast<double>(result->loss), ")"),
              "if training has diverged, lower optimizer.lr");
}

}  // namespace paceline::core::ps
