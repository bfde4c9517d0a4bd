#include "paceline/parameter_server/push/model_trainer.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/core/sample_order.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server {

ModelTrainer::ModelTrainer(core::GradientSource& source, std::uint64_t dataset_size,
                           std::string inputs, protocol::DataPartitions partitions,
                           processing::Processor& processor)
    : source_(source),
      processor_(processor),
      info_{.tensors = source.tensors(),
            .dataset_size = dataset_size,
            .inputs = std::move(inputs),
            .partitions = std::move(partitions)} {
  info_.device = source.device();
}

Result<std::vector<std::uint64_t>> ModelTrainer::samples_of(const BatchRequest& batch) const {
  const auto& [sizes, held, names] = info_.partitions;
  const bool is_held = batch.partitions.empty() ? held.size() == sizes.size()
                                                : std::ranges::includes(held, batch.partitions);
  if (!is_held) return invalid("this worker lacks a partition of the batch");
  const core::PartitionedOrder order(batch.seed,
                                     sizes.empty() ? std::vector{info_.dataset_size} : sizes);
  std::vector<std::uint64_t> samples;
  for (const std::uint32_t partition : batch.partitions) {
    std::ranges::copy(order.samples_in(partition, batch.begin, batch.count),
                      std::back_inserter(samples));
  }
  for (std::uint64_t i = 0; batch.partitions.empty() && i < batch.count; ++i)
    samples.push_back(order.sample_at(batch.begin + i));
  return samples;
}

void ModelTrainer::initial_parameters(std::span<float> parameters) {
  source_.initial_parameters(parameters);
}

Result<BatchResult> ModelTrainer::compute_gradient(const BatchRequest& batch,
                                                   ConstShards parameters, Shards gradient) {
  source_.update_tables(batch.tables);
  if (batch.cancelled) return fail(Code::Cancelled, "the gradient was cancelled");
  auto samples = samples_of(batch);
  if (!samples) return fail(samples.error());
  protocol::Reduction reduction;
  if (!batch.partitions.empty()) reduction.weight = static_cast<double>(samples->size());
  if (samples->empty()) {  // The step has no samples in these partitions.
    for (const std::span<float> shard : gradient) processing::fill(processor_, shard, 0);
    return BatchResult{.reduction = reduction};
  }
  // The seed depends on the samples alone, so dropout is the same whoever computes the batch.
  Rng rng = Rng(batch.seed).stream("batch", batch.begin);
  for (const std::uint32_t partition : batch.partitions) rng = rng.stream("partition", partition);
  core::GradientTask task{.samples = std::move(*samples),
                          .parameters = {parameters.begin(), parameters.end()},
                          .gradient = {gradient.begin(), gradient.end()},
                          .seed = rng.next(),
                          .cancelled = &batch.cancelled,
                          .on_final = batch.on_final,
                          .tables = batch.tables,
                          .table_gradients = batch.table_gradients};
  auto result = source_.gradient(task);
  if (!result) return fail(result.error());
  if (std::isfinite(result->loss)) reduction.loss = result->loss;
  if (!result->squared_norm) {
    const std::vector<std::span<const float>> written(gradient.begin(), gradient.end());
    const optim::Squares squares = squares_of(processor_, written, info_.tensors);
    result->squared_norm = std::isfinite(squares.others) ? squares.trained : squares.others;
  }
  if (std::isfinite(*result->squared_norm))
    return BatchResult{
        .loss = result->loss, .reduction = reduction, .squared_norm = result->squared_norm};
  if (batch.failed_loss != nullptr) *batch.failed_loss = result->loss;
  return invalid(cat("the gradient is not finite (loss ", static_cast<double>(result->loss), ")"),
                 "if training has diverged, lower optimizer.lr");
}

}  // namespace paceline::parameter_server
