#include "paceline/parameter_server/push/coded/partitions.h"

#include <algorithm>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/optim/mean.h"
#include "paceline/parameter_server/push/codes.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server::coded {

PartitionEncoder::PartitionEncoder(const EncoderOptions& options, const coding::GradientCode& code,
                                   processing::Processor& processor)
    : pool_(*options.pool),
      processor_(processor),
      shards_(options.shards),
      components_(code.shape().components),
      seed_(options.seed) {
  const std::uint32_t slot = slot_in(options.coding, options.worker).value_or(options.worker.value);
  const auto partitions = code.partitions_of(slot);
  const auto encoding = code.encoding_of(slot);
  partitions_.assign(partitions.begin(), partitions.end());
  encoding_.assign(encoding.begin(), encoding.end());
  if (!options.coding.partitions.empty()) data_.emplace(seed_, options.partition_sizes);
}

std::uint64_t PartitionEncoder::samples_of(std::size_t held, protocol::Range step,
                                           std::uint64_t batch) const {
  const std::uint32_t partition = partitions_[held];
  if (data_) return data_->count_in(partition, step.begin, step.count);
  return partition <= (step.count - 1) / batch ? std::min(batch, step.count - partition * batch)
                                               : 0;
}

BatchRequest PartitionEncoder::request_for(std::size_t held, const core::Compute& compute,
                                           const std::atomic<bool>& cancelled) const {
  const std::uint32_t partition = partitions_[held];
  if (data_)
    return {.seed = seed_,
            .begin = compute.begin,
            .count = compute.count,
            .cancelled = cancelled,
            .partitions = std::span(partitions_).subspan(held, 1)};
  return {seed_, compute.begin + partition * compute.batch,
          samples_of(held, {compute.begin, compute.count}, compute.batch), cancelled};
}

std::uint32_t PartitionEncoder::gradients(std::uint64_t count, std::uint64_t batch) const {
  std::uint32_t found = 0;
  for (std::size_t h = 0; h < partitions_.size(); ++h)
    found += samples_of(h, {0, count}, batch) > 0;
  return found;
}

// Replaces all gradients so far by their weighted sum. One worker may compute a thousand partitions
// of the data, and could not keep a gradient for each.
void PartitionEncoder::fold_into(std::size_t held) {
  const MutablePayload sum = processing::take(processor_, size_of(gradients_[held]), pool_);
  for (std::size_t s = 0; s < shards_.size(); ++s)
    sum_into(s, floats(sum).subspan(shards_[s].begin, shards_[s].count));
  std::ranges::fill(gradients_, nullptr);
  gradients_[held] = sum;
  weights_[held] = 1;
}

core::GradientComputed PartitionEncoder::compute_partitions(Trainer& trainer,
                                                            const core::Compute& compute,
                                                            const std::atomic<bool>& cancelled) {
  std::uint64_t floats_of_all = 0;
  for (const protocol::Shard& shard : shards_) floats_of_all += shard.count;
  gradients_.assign(partitions_.size(), nullptr);
  weights_ = encoding_;
  core::GradientComputed computed{.step = compute.step, .samples = compute.count};
  double loss = 0;
  std::uint64_t samples = 0;
  constexpr std::size_t kMaxUnfolded = 4;
  std::size_t unfolded = 0;
  for (std::size_t h = 0; h < partitions_.size() && !cancelled; ++h) {
    const std::uint64_t size = samples_of(h, {compute.begin, compute.count}, compute.batch);
    if (size == 0) continue;
    gradients_[h] = processing::take(processor_, floats_of_all * sizeof(float), pool_);
    std::vector<std::span<float>> gradient;
    for (const protocol::Shard& shard : shards_) {
      gradient.push_back(floats(gradients_[h]).subspan(shard.begin, shard.count));
    }
    const auto result = trainer.compute_gradient(request_for(h, compute, cancelled),
                                                 views_of(compute.parameters), gradient);
    if (cancelled) break;
    if (!result) {
      Error error = result.error();
      error.what = cat("partition ", partitions_[h], " of step ", compute.step, ": ", error.what,
                       data_ ? "" : "; under a gradient code every worker depends on it");
      computed.error = to_string(error);
      return computed;
    }
    computed.findings = result->findings;
    computed.took += result->took;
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
    if (data_ && ++unfolded > kMaxUnfolded) {
      fold_into(h);
      unfolded = 1;
    }
  }
  if (samples > 0) computed.loss = static_cast<float>(loss / static_cast<double>(samples));
  return computed;
}

std::vector<std::span<const float>> PartitionEncoder::of_shard(std::size_t shard) const {
  std::vector<std::span<const float>> parts;
  for (const MutablePayload& gradient : gradients_) {
    parts.push_back(gradient ? floats(gradient).subspan(shards_[shard].begin, shards_[shard].count)
                             : std::span<const float>());
  }
  return parts;
}

void PartitionEncoder::sum_into(std::size_t shard, std::span<float> sum) const {
  optim::Mean mean(sum.size(), 1);
  const std::vector<std::span<const float>> gradients = of_shard(shard);
  for (std::size_t h = 0; h < gradients.size(); ++h) {
    if (!gradients[h].empty()) mean.add(gradients[h], static_cast<float>(weights_[h]));
  }
  optim::store(processor_, mean, sum);
}

Error overflow_in_code_word() {
  return {
      Code::InvalidArgument,
      "this worker's gradients are finite, but their code word is not, and would corrupt the sum",
      "if training has diverged, lower optimizer.lr"};
}

Status check_encoded(std::span<const float> payload) {
  if (is_finite(payload)) return {};
  return fail(overflow_in_code_word());
}

}  // namespace paceline::parameter_server::coded
