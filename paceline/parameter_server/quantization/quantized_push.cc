#include "paceline/parameter_server/quantization/quantized_push.h"

#include <algorithm>
#include <map>
#include <utility>

#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/parameter_server/quantization/push_codec.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {
namespace {

// Encodes the gradients of one shard from the end, as a backward pass completes them. A trainer may
// withdraw a gradient or fail, so the residual changes only in finish().
class PushEncoder {
 public:
  PushEncoder(const protocol::Parameters& head, std::span<const ShardPart> parts,
              processing::Processor& processor)
      : processor_(processor),
        compression_(head.push_compression),
        layout_(compression_, parts, ShardLayout::Direction::Push),
        residual_(processor.allocate(head.push_has_feedback ? layout_.count : 0)),
        next_residual_(processor.allocate(residual_.size())) {}

  bool has_feedback() const { return residual_.size() > 0; }
  bool fits(const protocol::Parameters& head) const {
    return head.push_compression == compression_ && head.push_has_feedback == has_feedback();
  }
  Payload payload() const { return payload_; }

  void begin(BufferPool& pool, std::uint64_t seed) {
    seed_ = seed;
    payload_ = pool.take(layout_.size);
    processing::relocate(processor_, residual_);
    processing::relocate(processor_, next_residual_);
    restart();
  }

  // The gradient is final from float `first` on. A higher value than before withdraws all pieces.
  // Returns the byte from which the payload is final.
  std::size_t advance(std::span<const float> gradient, std::size_t first) {
    if (first > std::exchange(final_from_, first)) {
      restart();
      return layout_.size;
    }
    const std::span<const kernels::Piece> pieces = layout_.pieces;
    const auto open = pieces.first(open_);
    const std::span complete(std::ranges::lower_bound(open, first, {}, &kernels::Piece::first),
                             open.end());
    // A GPU takes as long for one piece as for many.
    constexpr std::size_t kMinGpuPieces = 48;
    if (first > 0 && complete.size() < kMinGpuPieces && processor_.is_on_device(gradient.data()))
      return final_bytes();
    has_failed_ =
        has_failed_ || !encode_push(processor_, complete, seed_, gradient, payload_->bytes(),
                                    {residual_.span(), next_residual_.span()});
    if (!has_failed_) open_ -= complete.size();
    return final_bytes();
  }

  // A gradient that is too large to quantize stays float32.
  core::PushPart finish(const Payload& gradient, BufferPool& pool) {
    if (advance(floats(gradient), 0) > 0) return {processing::download(processor_, gradient, pool)};
    std::swap(residual_, next_residual_);
    return {.payload = std::move(payload_), .compression = compression_};
  }

  // Withdraws the encoded pieces, because they include the residual.
  void clear_residual(BufferPool& pool) {
    residual_ = processor_.allocate(residual_.size());
    begin(pool, seed_);
  }

 private:
  std::size_t final_bytes() const {
    return open_ < layout_.pieces.size() ? layout_.pieces[open_].offset : layout_.size;
  }

  void restart() {
    open_ = layout_.pieces.size();
    final_from_ = layout_.count;
    has_failed_ = false;
  }

  processing::Processor& processor_;
  CompressionSpec compression_;
  ShardLayout layout_;
  std::uint64_t seed_ = 0;
  processing::Vector residual_;  // Empty without error feedback. LowRank pieces never touch it.
  processing::Vector next_residual_;
  MutablePayload payload_;
  std::size_t open_ = 0;  // Number of pieces that are not encoded yet.
  std::size_t final_from_ = 0;
  bool has_failed_ = false;  // A piece of this gradient cannot be encoded.
};

class QuantizingEncoder final : public GradientEncoder {
 public:
  QuantizingEncoder(std::shared_ptr<GradientEncoder> plain, EncoderOptions options,
                    std::uint32_t group)
      : plain_(std::move(plain)), options_(std::move(options)), group_(group) {}

  double share() const override { return plain_->share(); }
  std::uint32_t gradients(std::uint64_t count, std::uint64_t batch) const override {
    return plain_->gradients(count, batch);
  }

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    for (std::uint32_t s = 0; s < compute.heads.size(); ++s) begin(s, compute);
    if (encoders_.empty()) return plain_->make(trainer, compute, cancelled);

    core::Compute inner = compute;
    for (std::uint32_t s = 0; s < compute.heads.size(); ++s)
      inner.unsent.push_back(encoders_.contains(s));
    inner.send_ahead = [&](std::uint32_t shard, Payload payload, std::size_t offset) {
      if (const auto found = encoders_.find(shard); found != encoders_.end()) {
        offset = found->second.advance(floats(payload), offset / sizeof(float));
        payload = found->second.payload();
      }
      if (compute.send_ahead) compute.send_ahead(shard, std::move(payload), offset);
    };
    core::GradientComputed computed = plain_->make(trainer, inner, cancelled);
    if (computed.samples > 0 && !computed.parts.empty()) finish(computed);
    return computed;
  }

 private:
  void begin(std::uint32_t index, const core::Compute& compute) {
    const protocol::Parameters& head = compute.heads[index];
    if (encoders_.contains(index) && !encoders_.at(index).fits(head)) encoders_.erase(index);
    if (!is_quantized(head.push_compression.type)) return;
    if (!encoders_.contains(index)) {
      const protocol::Shard& shard = options_.shards[index];
      const auto parts = parts_in(options_.tensors, shard.begin, shard.begin + shard.count);
      encoders_.try_emplace(index, head, parts, *options_.processor);
    }
    // The seed must not depend on the worker, or on how many steps it has made.
    const Rng step = Rng(options_.seed).stream("push", head.version).stream("batch", compute.begin);
    encoders_.at(index).begin(*options_.pool,
                              step.stream("group", group_).stream("shard", index).next());
  }

  // The run clips or drops a spike by its norm. The spike's residual would pass that check with the
  // next push, whose norm covers only the new gradient. So the encoder discards such a residual.
  void finish(core::GradientComputed& computed) {
    constexpr double kSpike = 8;  // An Int4 residual has about an eighth of its gradient's norm.
    const bool follows_spike = std::exchange(last_norm_, computed.norm) > kSpike * computed.norm;
    for (auto& [shard, encoder] : encoders_) {
      if (follows_spike && encoder.has_feedback()) encoder.clear_residual(*options_.pool);
      computed.parts[shard] = encoder.finish(computed.parts[shard].payload, *options_.pool);
    }
  }

  std::shared_ptr<GradientEncoder> plain_;
  EncoderOptions options_;
  std::uint32_t group_;
  std::map<std::uint32_t, PushEncoder> encoders_;  // By shard.
  double last_norm_ = 0;
};

}  // namespace

std::shared_ptr<GradientEncoder> with_quantization(std::shared_ptr<GradientEncoder> plain,
                                                   const EncoderOptions& options,
                                                   std::uint32_t group) {
  return std::make_shared<QuantizingEncoder>(std::move(plain), options, group);
}

Result<std::vector<kernels::Piece>> pieces_of_push(CompressionSpec compression,
                                                   const Payload& payload,
                                                   std::span<const ShardPart> parts) {
  if (!is_quantized(compression.type) || !payload) return {};
  ShardLayout layout(compression, parts, ShardLayout::Direction::Push);
  if (size_of(payload) == layout.size) return std::move(layout.pieces);
  return invalid(
      cat(size_of(payload), " quantized bytes do not fit a shard of ", layout.count, " floats"));
}

}  // namespace paceline::parameter_server
