#include "paceline/core/ps/push/compressed_push.h"

#include <utility>

#include "paceline/algo/compression/compressor.h"
#include "paceline/core/ps/shards.h"

namespace paceline::core::ps {
namespace {

class CompressedMaker final : public PushMaker {
 public:
  CompressedMaker(std::shared_ptr<PushMaker> maker, const MakerOptions& options)
      : maker_(std::move(maker)), pool_(*options.pool), residual_(options.shards.size()) {
    for (const protocol::Shard& shard : options.shards) {
      const std::vector<TensorShape> matrices =
          matrices_in(options.tensors, shard.begin, shard.begin + shard.count);
      compressors_.push_back(
          compression::make_compressor(options.compression, shard.count, matrices));
      parameters_.push_back({shard.count, compression::make_compressor(
                                              compression::parameters_beside(options.compression),
                                              shard.count, matrices)});
    }
  }

  std::uint32_t gradients(std::uint64_t count, std::uint64_t batch) const override {
    return maker_->gradients(count, batch);
  }

  GradientComputed make(Trainer& trainer, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    Compute plain = compute;
    for (std::size_t s = 0; s < plain.parameters.size(); ++s) {
      const MutablePayload values = pool_.take(parameters_[s].count * sizeof(float));
      parameters_[s].compressor->decompress(plain.parameters[s]->bytes(), 0, floats(values));
      plain.parameters[s] = values;
    }
    GradientComputed computed = maker_->make(trainer, plain, cancelled);
    for (std::size_t s = 0; s < computed.parts.size(); ++s) {
      Payload& payload = computed.parts[s].payload;
      if (payload) payload = with_feedback(floats(payload), *compressors_[s], residual_[s]);
    }
    return computed;
  }
  Payload optimizer(Trainer& trainer) override { return maker_->optimizer(trainer); }
  void set_optimizer(Trainer& trainer, const Payload& state) override {
    maker_->set_optimizer(trainer, state);
  }

 private:
  struct Parameters {
    std::uint64_t count;  // It counts floats.
    std::unique_ptr<compression::Compressor> compressor;
  };

  Payload with_feedback(std::span<const float> values, compression::Compressor& compressor,
                        std::vector<float>& residual) {
    residual.resize(values.size());
    for (std::size_t i = 0; i < values.size(); ++i) residual[i] += values[i];
    const MutablePayload payload = pool_.take(compressor.size());
    compressor.compress(residual, payload->bytes());
    sent_.resize(values.size());
    compressor.decompress(payload->bytes(), 0, sent_);
    for (std::size_t i = 0; i < values.size(); ++i) residual[i] -= sent_[i];
    return payload;
  }

  std::shared_ptr<PushMaker> maker_;
  BufferPool& pool_;
  std::vector<std::unique_ptr<compression::Compressor>>
      compressors_;  // Each shard has one for its pushes.
  std::vector<Parameters> parameters_;
  std::vector<std::vector<float>> residual_;  // Compression has left this out so far.
  std::vector<float> sent_;
};

}  // namespace

std::shared_ptr<PushMaker> make_compressed_maker(std::shared_ptr<PushMaker> maker,
                                                 const MakerOptions& options) {
  return std::make_shared<CompressedMaker>(std::move(maker), options);
}

}  // namespace paceline::core::ps
