#include "paceline/core/ps/push/model_trainer.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/finite.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/core/ps/push/push.h"
#include "paceline/core/ps/shards.h"
#include "paceline/core/sample_order.h"

namespace paceline::core::ps {

ModelTrainer::ModelTrainer(GradientSource& source, std::uint64_t dataset_size, std::string inputs)
    : source_(source),
      dataset_size_(dataset_size),
      info_{
          .tensors = source.tensors(), .dataset_size = dataset_size, .inputs = std::move(inputs)} {}

void ModelTrainer::initial_parameters(std::span<float> parameters) {
  source_.initial_parameters(parameters);
}

Result<BatchResult> ModelTrainer::compute_gradient(const BatchRequest& batch,
                                                   ConstShards parameters, Shards gradient) {
  if (batch.cancelled) return fail(Code::Cancelled, "nobody wants this gradient any more");
  // The seed depends on the position alone, so dropout is the same whoever computes the batch.
  GradientTask task{.samples = std::vector<std::uint64_t>(batch.count),
                    .parameters = {parameters.begin(), parameters.end()},
                    .gradient = {gradient.begin(), gradient.end()},
                    .seed = Rng(batch.seed).stream("batch", batch.begin).next(),
                    .cancelled = &batch.cancelled};
  const SampleOrder order(batch.seed, dataset_size_);
  for (std::uint64_t i = 0; i < batch.count; ++i)
    task.samples[i] = order.sample_at(batch.begin + i);
  auto result = source_.gradient(task);
  if (!result) return fail(result.error());
  if (!result->is_finite) {
    result->is_finite = std::ranges::all_of(gradient, [](auto shard) { return is_finite(shard); });
  }
  if (*result->is_finite) return BatchResult{.loss = result->loss};
  return fail(Code::InvalidArgument,
              cat("the gradient is not finite (loss ", static_cast<double>(result->loss), ")"),
              "a smaller optimizer.lr may help");
}

Status ModelTrainer::reset_optimizer(const LocalOptimizer& optimizer) {
  const optim::OptimizerConfig config = from_protocol(optimizer.config);
  shards_.clear();
  for (const protocol::Shard& shard : optimizer.shards) {
    auto made = optim::ShardOptimizer::make(
        std::span(&config, 1), shard.count,
        parts_in(info_.tensors, shard.begin, shard.begin + shard.count));
    if (!made) return fail(made.error());
    shards_.push_back(
        {shard.begin, shard.count, std::move(*made), HeapPool().take(shard.count * sizeof(float))});
  }
  return {};
}

Result<BatchResult> ModelTrainer::local_step(const BatchRequest& batch, float lr) {
  PACELINE_CHECK(model_.size() == shards_.size(), "a local step needs an optimizer and a model");
  const std::vector<std::span<const float>> parameters(model_.begin(), model_.end());
  std::vector<std::span<float>> gradient;
  for (const Shard& shard : shards_) gradient.push_back(floats(shard.gradient));
  auto result = compute_gradient(batch, parameters, gradient);
  for (std::size_t s = 0; result && s < shards_.size(); ++s) {
    shards_[s].optimizer.begin(lr, 1);
    shards_[s].optimizer.move(0, model_[s], gradient[s]);
  }
  return result;
}

void ModelTrainer::read_model(Shards model) {
  for (std::size_t s = 0; s < model_.size(); ++s) {
    if (model[s].data() != model_[s].data()) std::ranges::copy(model_[s], model[s].begin());
  }
}

// The state holds each vector of the whole model, one after the other, and then the scalars.
Payload ModelTrainer::read_optimizer() {
  const std::size_t vectors = shards_.front().optimizer.state_vectors();
  const std::vector<float> scalars = shards_.front().optimizer.scalars();
  const std::size_t size = shards_.back().begin + shards_.back().count;
  const MutablePayload state = HeapPool().take((vectors * size + scalars.size()) * sizeof(float));
  const std::span<float> all = floats(state);
  for (Shard& shard : shards_) {
    std::vector<float> own(vectors * shard.count);
    shard.optimizer.read_state(own);
    for (std::size_t v = 0; v < vectors; ++v) {
      std::ranges::copy(std::span(own).subspan(v * shard.count, shard.count),
                        all.subspan(v * size + shard.begin).begin());
    }
  }
  std::ranges::copy(scalars, all.subspan(vectors * size).begin());
  return all.empty() ? nullptr : state;
}

void ModelTrainer::write_optimizer(const Payload& state) {
  const std::size_t vectors = shards_.front().optimizer.state_vectors();
  const std::size_t scalars = shards_.front().optimizer.scalars().size();
  const std::size_t size = shards_.back().begin + shards_.back().count;
  const std::span<const float> all = floats(state);
  if (all.size() != vectors * size + scalars) return;
  for (Shard& shard : shards_) {
    std::vector<float> own;
    for (std::size_t v = 0; v < vectors; ++v) {
      const auto part = all.subspan(v * size + shard.begin, shard.count);
      own.insert(own.end(), part.begin(), part.end());
    }
    shard.optimizer.write_state(own, all.last(scalars));
  }
}

}  // namespace paceline::core::ps
