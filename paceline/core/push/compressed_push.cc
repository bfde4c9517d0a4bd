#include "paceline/core/push/compressed_push.h"

#include <utility>

#include "paceline/algo/compression/compressor.h"
#include "paceline/core/shards.h"

namespace paceline::core {
namespace {

class PackedMaker final : public PushMaker {
 public:
  PackedMaker(std::shared_ptr<PushMaker> maker, const MakerOptions& options)
      : maker_(std::move(maker)), pool_(*options.pool), left_out_(options.shards.size()) {
    for (const protocol::Shard& shard : options.shards) {
      const std::vector<TensorShape> matrices =
          matrices_in(options.tensors, shard.begin, shard.begin + shard.count);
      packings_.push_back(compression::make_compressor(options.compression, shard.count, matrices));
      parameters_.push_back({shard.count, compression::make_compressor(
                                              compression::parameters_beside(options.compression),
                                              shard.count, matrices)});
    }
  }

  std::uint64_t samples_a_step(const protocol::Lease& lease) const override {
    return maker_->samples_a_step(lease);
  }
  bool makes_local_steps() const override { return maker_->makes_local_steps(); }
  std::uint32_t gradients(std::uint64_t count, std::uint64_t batch) const override {
    return maker_->gradients(count, batch);
  }

  GradientComputed make(GradientSource& source, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    Compute unpacked = compute;
    for (std::size_t s = 0; s < unpacked.parameters.size(); ++s) {
      const MutablePayload values = pool_.take(parameters_[s].count * sizeof(float));
      parameters_[s].packing->unpack(unpacked.parameters[s]->bytes(), 0, floats(values));
      unpacked.parameters[s] = values;
    }
    GradientComputed computed = maker_->make(source, unpacked, cancelled);
    for (std::size_t s = 0; s < computed.parts.size(); ++s) {
      Payload& payload = computed.parts[s].payload;
      if (payload) payload = packed(floats(payload), *packings_[s], left_out_[s]);
    }
    return computed;
  }
  Payload optimizer(GradientSource& source) override { return maker_->optimizer(source); }
  void set_optimizer(GradientSource& source, const Payload& state) override {
    maker_->set_optimizer(source, state);
  }

 private:
  struct Parameters {
    std::uint64_t count;  // floats
    std::unique_ptr<compression::Compressor> packing;
  };

  Payload packed(std::span<const float> values, compression::Compressor& packing,
                 std::vector<float>& left_out) {
    left_out.resize(values.size());
    for (std::size_t i = 0; i < values.size(); ++i) left_out[i] += values[i];
    const MutablePayload payload = pool_.take(packing.size());
    packing.pack(left_out, payload->bytes());
    sent_.resize(values.size());
    packing.unpack(payload->bytes(), 0, sent_);
    for (std::size_t i = 0; i < values.size(); ++i) left_out[i] -= sent_[i];
    return payload;
  }

  std::shared_ptr<PushMaker> maker_;
  BufferPool& pool_;
  std::vector<std::unique_ptr<compression::Compressor>> packings_;  // [shards]: of pushes
  std::vector<Parameters> parameters_;                              // [shards]
  std::vector<std::vector<float>> left_out_;  // [shards]: of all pushes so far
  std::vector<float> sent_;
};

}  // namespace

std::shared_ptr<PushMaker> make_compressed_maker(std::shared_ptr<PushMaker> maker,
                                                 const MakerOptions& options) {
  return std::make_shared<PackedMaker>(std::move(maker), options);
}

}  // namespace paceline::core
