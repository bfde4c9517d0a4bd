#include "paceline/parameter_server/quantization/quantized_push.h"

#include <algorithm>
#include <map>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/parameter_server/quantization/push_codec.h"

namespace paceline::core::ps {
namespace {

// Encodes the gradients of one shard from the end, as a backward pass completes them. A trainer may
// withdraw a gradient or fail, so the residual changes only in finish().
class PushEncoder {
 public:
  explicit PushEncoder(PushCodec codec)
      : codec_(std::move(codec)), residual_(codec_.count()), next_residual_(codec_.count()) {}

  Compression type() const { return codec_.type(); }
  Payload payload() const { return payload_; }

  void begin(BufferPool& pool) {
    payload_ = pool.take(codec_.size());
    restart();
  }

  // The gradient is final from float `first` on. A higher value than before withdraws all pieces.
  // Returns the byte from which the payload is final.
  std::size_t advance(std::span<const float> gradient, std::size_t first) {
    if (first > std::exchange(final_from_, first)) {
      restart();
      return codec_.size();
    }
    const auto pieces = codec_.pieces();
    while (
        open_ > 0 && pieces[open_ - 1].first >= first &&
        codec_.encode(pieces[open_ - 1], gradient, residual_, next_residual_, payload_->bytes())) {
      --open_;
    }
    return open_ < pieces.size() ? pieces[open_].offset : codec_.size();
  }

  // A gradient that is too large to quantize stays float32.
  PushPart finish(const Payload& gradient) {
    if (advance(floats(gradient), 0) > 0) return {gradient};
    residual_.swap(next_residual_);
    return {.payload = std::move(payload_), .compression = type()};
  }

  void clear_residual() { std::ranges::fill(residual_, 0.0F); }

 private:
  void restart() {
    open_ = codec_.pieces().size();
    final_from_ = codec_.count();
  }

  PushCodec codec_;
  std::vector<float> residual_;
  std::vector<float> next_residual_;
  MutablePayload payload_;
  std::size_t open_ = 0;  // Number of pieces that are not encoded yet.
  std::size_t final_from_ = 0;
};

class QuantizingEncoder final : public GradientEncoder {
 public:
  QuantizingEncoder(std::shared_ptr<GradientEncoder> plain, EncoderOptions options)
      : plain_(std::move(plain)), options_(std::move(options)) {}

  GradientComputed make(Trainer& trainer, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    for (std::uint32_t s = 0; s < compute.heads.size(); ++s)
      begin(s, compute.heads[s].push_compression);
    if (encoders_.empty()) return plain_->make(trainer, compute, cancelled);

    Compute inner = compute;
    inner.send_ahead = [&](std::uint32_t shard, Payload payload, std::size_t offset) {
      if (const auto found = encoders_.find(shard); found != encoders_.end()) {
        offset = found->second.advance(floats(payload), offset / sizeof(float));
        payload = found->second.payload();
      }
      if (compute.send_ahead) compute.send_ahead(shard, std::move(payload), offset);
    };
    GradientComputed computed = plain_->make(trainer, inner, cancelled);
    if (computed.samples > 0) finish(computed);
    return computed;
  }

 private:
  void begin(std::uint32_t index, Compression type) {
    if (encoders_.contains(index) && encoders_.at(index).type() != type) encoders_.erase(index);
    if (!is_quantized(type)) return;
    if (!encoders_.contains(index)) {
      const protocol::Shard& shard = options_.shards[index];
      encoders_.emplace(index,
                        PushCodec(type, options_.tensors, shard.begin, shard.begin + shard.count));
    }
    encoders_.at(index).begin(*options_.pool);
  }

  // The run clips or drops a spike by its norm. The spike's residual would pass that check with the
  // next push, whose norm covers only the new gradient. So the encoder discards such a residual.
  void finish(GradientComputed& computed) {
    constexpr double kSpike = 8;  // An Int4 residual has about an eighth of its gradient's norm.
    const bool follows_spike = std::exchange(last_norm_, computed.norm) > kSpike * computed.norm;
    for (auto& [shard, encoder] : encoders_) {
      if (follows_spike) {
        encoder.clear_residual();
        encoder.begin(*options_.pool);
      }
      computed.parts[shard] = encoder.finish(computed.parts[shard].payload);
    }
  }

  std::shared_ptr<GradientEncoder> plain_;
  EncoderOptions options_;
  std::map<std::uint32_t, PushEncoder> encoders_;  // By shard.
  double last_norm_ = 0;
};

}  // namespace

std::shared_ptr<GradientEncoder> with_quantization(std::shared_ptr<GradientEncoder> plain,
                                                   const EncoderOptions& options) {
  return std::make_shared<QuantizingEncoder>(std::move(plain), options);
}

Result<Payload> decode_push(Compression type, const Payload& payload,
                            std::span<const ShardPart> parts, BufferPool& pool) {
  if (!is_quantized(type) || !payload) return payload;
  std::size_t count = 0;
  for (const ShardPart& part : parts) count += part.count;
  const MutablePayload gradient = pool.take(count * sizeof(float));
  if (!PushCodec::decode(type, parts, payload->bytes(), floats(gradient))) {
    return fail(Code::InvalidArgument,
                cat(size_of(payload), " quantized bytes do not fit a shard of ", count, " floats"));
  }
  return Payload(gradient);
}

}  // namespace paceline::core::ps
