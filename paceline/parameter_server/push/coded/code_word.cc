#include "paceline/parameter_server/push/coded/code_word.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <map>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/encode.h"
#include "paceline/optim/mean.h"
#include "paceline/parameter_server/push/coded/partitions.h"
#include "paceline/parameter_server/push/codes.h"
#include "paceline/parameter_server/push/integrity.h"
#include "paceline/parameter_server/quantization/quantized_push.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server::coded {
namespace {

class CodeWordEncoder final : public PartitionEncoder {
 public:
  using PartitionEncoder::PartitionEncoder;

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    core::GradientComputed computed = compute_partitions(trainer, compute, cancelled);
    if (!computed.error.empty() || cancelled) return computed;
    for (std::size_t s = 0; s < compute.parameters.size(); ++s) {
      const std::size_t size = floats(compute.parameters[s]).size();
      const MutablePayload word =
          pool_.take(coding::component_length(size, components()) * sizeof(float));
      coding::encode<float>(weights(), components(), of_shard(s), floats(word));
      if (const Status sound = check_encoded(floats(word)); !sound) {
        computed.error = to_string(sound.error());
      }
      computed.parts.push_back({word});
    }
    computed.norm = norm_of_payloads(computed.parts);
    forget();
    return computed;
  }
};

// The code word is the sum of a group's gradients, which kernels can compute.
class GroupSumEncoder final : public PartitionEncoder {
 public:
  using PartitionEncoder::PartitionEncoder;

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    core::GradientComputed computed = compute_partitions(trainer, compute, cancelled);
    if (!computed.error.empty() || cancelled) return computed;
    double squares = 0;
    for (std::size_t s = 0; s < compute.parameters.size(); ++s) {
      const MutablePayload sum =
          processing::take(processor_, size_of(compute.parameters[s]), pool_);
      sum_into(s, floats(sum));
      squares += optim::measure(processor_, optim::Mean(floats(sum))).trained;
      computed.parts.push_back(
          {compute.is_unsent(s) ? sum : processing::download(processor_, sum, pool_)});
    }
    if (!std::isfinite(squares)) computed.error = to_string(overflow_in_code_word());
    computed.norm = std::fmin(std::sqrt(squares), double{std::numeric_limits<float>::max()});
    forget();
    return computed;
  }
};

class CodeWordMerger final : public PushMerger {
 public:
  CodeWordMerger(const protocol::Configure& configure, std::unique_ptr<coding::GradientCode> code)
      : size_(configure.count),
        coding_(configure.coding),
        code_(std::move(code)),
        is_plain_sum_(sends_group_sums(*code_)) {}

  Status check(const protocol::Push&, const DenseValues& values, Version) override {
    if (!is_plain_sum_ && !values.pieces.empty()) return fail(no_lossy_pushes());
    const std::size_t bytes = values.plain_size();
    const std::size_t wanted =
        coding::component_length(size_, code_->shape().components) * sizeof(float);
    if (bytes == wanted) return {};
    return invalid(cat("it has ", bytes, " bytes, a code word of this shard has ", wanted));
  }

  Status merge(const protocol::Update& update, std::span<const HeldPush* const> pushes,
               const Take& take) override {
    std::vector<std::uint32_t> survivors;
    std::vector<const HeldPush*> ordered;
    for (const HeldPush* push : pushes) {
      const auto slot = slot_in(coding_, push->push.worker);
      if (!slot) return invalid("told to apply the push of a spare worker");
      const auto place = std::ranges::lower_bound(survivors, *slot);
      ordered.insert(ordered.begin() + (place - survivors.begin()), push);
      survivors.insert(place, *slot);
    }
    const auto decoding = code_->decoding_of(survivors);
    if (!decoding) return fail(decoding.error());
    const float divisor = optim::weight_of(update.weight, update.largest);
    if (is_plain_sum_) {
      optim::Mean mean(size_, divisor);
      for (std::size_t i = 0; i < ordered.size(); ++i) {
        const auto weight = static_cast<float>((*decoding)->at(0, i));
        if (weight != 0) ordered[i]->values().add_to(mean, weight);
      }
      take(0, mean);
      return {};
    }
    std::vector<std::span<const float>> words;
    for (const HeldPush* push : ordered) words.push_back(floats(push->payload));
    coding::decode_in_blocks(
        **decoding, words, size_,
        [&](std::size_t first, std::span<float> sum) { take(first, optim::Mean(sum, divisor)); });
    return {};
  }

  bool uses_only_kernels() const override { return is_plain_sum_; }

 private:
  std::size_t size_;
  protocol::Coding coding_;
  std::unique_ptr<coding::GradientCode> code_;
  bool is_plain_sum_;  // See sends_group_sums().
};

}  // namespace

std::shared_ptr<GradientEncoder> make_code_word_maker(const EncoderOptions& options,
                                                      const coding::GradientCode& code) {
  if (!sends_group_sums(code)) return std::make_shared<CodeWordEncoder>(options, code);
  auto encoder = std::make_shared<GroupSumEncoder>(options, code, *options.processor);
  const auto partitions = code.partitions_of(slot_in(options.coding, options.worker).value_or(0));
  return with_quantization(std::move(encoder), options, partitions.empty() ? 0 : partitions[0]);
}

std::unique_ptr<PushMerger> make_code_word_merger(const protocol::Configure& configure,
                                                  std::unique_ptr<coding::GradientCode> code) {
  return std::make_unique<CodeWordMerger>(configure, std::move(code));
}

bool sends_group_sums(const coding::GradientCode& code) {
  if (code.shape().components != 1) return false;
  std::map<std::uint32_t, std::span<const std::uint32_t>> groups;  // By each of their partitions.
  for (std::uint32_t worker = 0; worker < code.shape().workers; ++worker) {
    const auto is_one = [](double weight) { return weight == 1; };
    if (!std::ranges::all_of(code.encoding_of(worker), is_one)) return false;
    const std::span<const std::uint32_t> held = code.partitions_of(worker);
    for (const std::uint32_t partition : held) {
      if (!std::ranges::equal(groups.try_emplace(partition, held).first->second, held))
        return false;
    }
  }
  return true;
}

}  // namespace paceline::parameter_server::coded
