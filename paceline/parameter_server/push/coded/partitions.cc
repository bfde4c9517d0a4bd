#include "paceline/parameter_server/push/coded/partitions.h"

#include <algorithm>

#include "paceline/algo/optim/mean.h"
#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/parameter_server/push/codes.h"

namespace paceline::core::ps::coded {

Partitions::Partitions(const EncoderOptions& options, const coding::GradientCode& code)
    : pool_(*options.pool),
      shards_(options.shards),
      components_(code.shape().components),
      seed_(options.seed) {
  const std::uint32_t slot = slot_in(options.coding, options.worker).value_or(options.worker.value);
  const auto partitions = code.partitions_of(slot);
  const auto encoding = code.encoding_of(slot);
  partitions_.assign(partitions.begin(), partitions.end());
  encoding_.assign(encoding.begin(), encoding.end());
}

std::uint64_t Partitions::samples_of(std::size_t held, std::uint64_t count,
                                     std::uint64_t batch) const {
  const std::uint64_t partition = partitions_[held];
  return partition <= (count - 1) / batch ? std::min(batch, count - partition * batch) : 0;
}

std::uint32_t Partitions::with_samples(std::uint64_t count, std::uint64_t batch) const {
  std::uint32_t found = 0;
  for (std::size_t h = 0; h < partitions_.size(); ++h) found += samples_of(h, count, batch) > 0;
  return found;
}

GradientComputed Partitions::compute(Trainer& trainer, const Compute& compute,
                                     const std::atomic<bool>& cancelled) {
  std::uint64_t floats_of_all = 0;
  for (const protocol::Shard& shard : shards_) floats_of_all += shard.count;
  gradients_.assign(partitions_.size(), nullptr);
  weights_ = encoding_;
  GradientComputed computed{.step = compute.step, .samples = compute.count};
  double loss = 0;
  std::uint64_t samples = 0;
  for (std::size_t h = 0; h < partitions_.size() && !cancelled; ++h) {
    const std::uint64_t size = samples_of(h, compute.count, compute.batch);
    if (size == 0) continue;
    gradients_[h] = pool_.take(floats_of_all * sizeof(float));
    std::vector<std::span<float>> gradient;
    for (const protocol::Shard& shard : shards_) {
      gradient.push_back(floats(gradients_[h]).subspan(shard.begin, shard.count));
    }
    const BatchRequest batch{seed_, compute.begin + partitions_[h] * compute.batch, size,
                             cancelled};
    const auto result = trainer.compute_gradient(batch, views_of(compute.parameters), gradient);
    if (cancelled) break;
    if (!result) {
      Error error = result.error();
      error.what = cat("partition ", partitions_[h], " of step ", compute.step, ": ", error.what,
                       "; under a gradient code every worker depends on it");
      computed.error = to_string(error);
      return computed;
    }
    computed.findings = result->findings;
    // The servers merge them alike, so the result does not depend on who is late.
    merge_hyperparameters(computed.hyperparameters, result->hyperparameters);
    protocol::Reduction& limits = computed.reduction;
    limits.max_norm = std::max(limits.max_norm, result->reduction.max_norm);
    limits.max_value = std::max(limits.max_value, result->reduction.max_value);
    const double weight =
        static_cast<double>(optim::weight_of(size, std::min(compute.batch, compute.count)));
    for (std::uint32_t c = 0; c < components_; ++c) weights_[h * components_ + c] *= weight;
    loss += static_cast<double>(result->loss) * static_cast<double>(size);
    samples += size;
  }
  if (samples > 0) computed.loss = static_cast<float>(loss / static_cast<double>(samples));
  return computed;
}

std::vector<std::span<const float>> Partitions::of_shard(std::size_t shard) const {
  std::vector<std::span<const float>> parts;
  for (const MutablePayload& gradient : gradients_) {
    parts.push_back(gradient ? floats(gradient).subspan(shards_[shard].begin, shards_[shard].count)
                             : std::span<const float>());
  }
  return parts;
}

Status check_encoded(std::span<const float> payload) {
  if (is_finite(payload)) return {};
  return fail(
      Code::InvalidArgument,
      "this worker's gradients are finite, but their code word is not, and would corrupt the sum",
      "if training has diverged, lower optimizer.lr");
}

}  // namespace paceline::core::ps::coded
