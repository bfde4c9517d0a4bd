#include "paceline/parameter_server/push/coded/decomposed_push.h"

#include <algorithm>
#include <utility>

#include "paceline/coding/decomposed_word.h"
#include "paceline/coding/encode.h"
#include "paceline/parameter_server/push/coded/partitions.h"
#include "paceline/parameter_server/push/coded/shard_sum.h"
#include "paceline/parameter_server/push/integrity.h"

namespace paceline::parameter_server::coded {
namespace {

class DecompositionEncoder final : public PartitionEncoder {
 public:
  DecompositionEncoder(const EncoderOptions& options, const coding::GradientCode& code,
                       std::vector<std::vector<TensorShape>> shards)
      : PartitionEncoder(options, code), shards_(std::move(shards)) {}

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    core::GradientComputed computed = compute_partitions(trainer, compute, cancelled);
    for (std::size_t s = 0; s < shards_.size() && computed.error.empty() && !cancelled; ++s) {
      if (const auto payload = encode(s, compute)) {
        computed.parts.push_back({*payload});
      } else {
        computed.error = to_string(payload.error());
      }
    }
    computed.norm = norm_of_payloads(computed.parts);
    forget();
    return computed;
  }

 private:
  Result<Payload> encode(std::size_t shard, const core::Compute& compute) {
    const MutablePayload sum = pool_.take(size_of(compute.parameters[shard]));
    coding::encode<float>(weights(), 1, of_shard(shard), floats(sum));
    if (const Status sound = check_encoded(floats(sum)); !sound) return fail(sound.error());
    const std::vector<float> word =
        coding::decompose(floats(sum), shards_[shard], compute.heads[shard].ranks);
    const MutablePayload payload = pool_.take(word.size() * sizeof(float));
    std::ranges::copy(word, floats(payload).begin());
    return payload;
  }

  std::vector<std::vector<TensorShape>> shards_;
};

// The coordinator hears of the last push only when the sum is complete.
class DecompositionMerger final : public PushMerger {
 public:
  DecompositionMerger(const protocol::Configure& configure,
                      std::unique_ptr<coding::GradientCode> code, coding::RankTracker tracker)
      : coding_(configure.coding),
        tensors_(configure.tensors),
        tracker_(std::move(tracker)),
        code_(std::move(code)),
        sum_(configure.count) {}

  std::vector<std::uint32_t> ranks() const override { return tracker_.at(updates_); }

  Status check(const protocol::Push&, const DenseValues& values, Version) override {
    if (!values.pieces.empty()) return fail(no_lossy_pushes());
    const Payload& payload = values.payload;
    if (size_of(payload) % sizeof(float) != 0) return invalid("its code word ends within a float");
    return coding::check_decomposed(floats(payload), tensors_);
  }

  Status follow(const ServerView& view, core::Outbox& out) override {
    if (stage_ == Stage::Collecting) {
      Words words = held_words(view, coding_);
      if (code_->can_decode(senders_of(words))) decode(std::move(words), out);
    }
    if (stage_ == Stage::Decoding && !sum_.is_busy()) {
      if (!sum_.outcome()) return fail(sum_.outcome().error());
      stage_ = Stage::Complete;
    }
    return {};
  }

  bool holds_back() const override { return stage_ == Stage::Decoding; }

  Status merge(const protocol::Update& update, std::span<const HeldPush* const>,
               const Take& take) override {
    if (stage_ != Stage::Complete) {
      return invalid("told to apply a sum of decompositions that is not there");
    }
    sum_.take_mean(update, take);
    return {};
  }

  void end_update() override {
    for (const std::uint32_t tensor : *sum_.outcome()) tracker_.fail(tensor, updates_);
    ++updates_;
    stage_ = Stage::Collecting;
  }

 private:
  enum class Stage : std::uint8_t { Collecting, Decoding, Complete };

  void decode(Words words, core::Outbox& out) {
    stage_ = Stage::Decoding;
    const auto decoder = [code = code_, tensors = tensors_](auto senders, auto payloads, auto sum) {
      return coding::decode_decomposed(*code, senders, payloads, tensors, sum);
    };
    sum_.decode(decoder, std::move(words), out);
  }

  protocol::Coding coding_;
  std::vector<TensorShape> tensors_;
  coding::RankTracker tracker_;
  std::shared_ptr<coding::GradientCode> code_;  // The compute thread owns it while it decodes.
  ShardSum sum_;
  Stage stage_ = Stage::Collecting;
  std::uint64_t updates_ = 0;
};

}  // namespace

std::shared_ptr<GradientEncoder> make_decomposition_maker(
    const EncoderOptions& options, const coding::GradientCode& code,
    std::vector<std::vector<TensorShape>> shards) {
  return std::make_shared<DecompositionEncoder>(options, code, std::move(shards));
}

std::unique_ptr<PushMerger> make_decomposition_merger(const protocol::Configure& configure,
                                                      std::unique_ptr<coding::GradientCode> code,
                                                      coding::RankTracker tracker) {
  return std::make_unique<DecompositionMerger>(configure, std::move(code), std::move(tracker));
}

}  // namespace paceline::parameter_server::coded
