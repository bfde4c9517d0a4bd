#include "paceline/core/ps/push/plain_push.h"

#include <algorithm>

#include "paceline/algo/optim/mean.h"
#include "paceline/base/text.h"

namespace paceline::core::ps {
namespace {

class PlainMaker final : public PushMaker {
 public:
  explicit PlainMaker(const MakerOptions& options)
      : pool_(*options.pool), seed_(options.seed), tensors_(options.tensors) {}

  GradientComputed make(Trainer& trainer, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    GradientComputed computed{.step = compute.step};
    std::vector<std::span<float>> gradient;
    for (const Payload& shard : compute.parameters) {
      const MutablePayload payload = pool_.take(size_of(shard));
      gradient.push_back(floats(payload));
      computed.parts.push_back({payload});
    }
    auto result = trainer.compute_gradient({seed_, compute.begin, compute.count, cancelled},
                                           views_of(compute.parameters), gradient);
    if (!result) {
      computed.problem = to_string(result.error());
      for (PushPart& part : computed.parts) part = {};
      return computed;
    }
    computed.loss = result->loss;
    computed.samples = compute.count;
    computed.norm =
        norm_of(std::vector<std::span<const float>>(gradient.begin(), gradient.end()), tensors_);
    computed.took = result->took;
    computed.rates = std::move(result->rates);
    return computed;
  }

 private:
  BufferPool& pool_;
  std::uint64_t seed_;
  std::vector<Tensor> tensors_;
};

class PlainMerger final : public PushMerger {
 public:
  explicit PlainMerger(const protocol::Configure& configure) : size_(configure.count) {}

  Status check(const protocol::Push& push, std::size_t bytes, Version) override {
    const std::size_t wanted = push.samples > 0 ? size_ * sizeof(float) : 0;
    if (bytes == wanted) return {};
    return fail(Code::InvalidArgument, cat("it has ", bytes, " bytes, this shard wants ", wanted));
  }

  // Merges block by block, so that a block stays in the cache until the parameters are updated.
  Status merge(const protocol::Update& update, std::span<const HeldPush* const> pushes,
               const Take& take) override {
    constexpr std::size_t kBlock = 4096;
    std::vector<optim::Weighted> all;
    if (update.weights.size() != pushes.size()) {
      return fail(Code::InvalidArgument, "told to apply a push without a weight");
    }
    for (std::size_t i = 0; i < pushes.size(); ++i) {
      const Payload& payload = pushes[i]->payload;
      // A worker that lies may send its samples to some servers only. The others add zeros.
      if (update.weights[i] == 0 || !payload) continue;
      all.push_back({floats(payload), optim::weight_of(update.weights[i], update.largest)});
    }
    const float divisor = optim::weight_of(update.weight, update.largest);
    const bool is_mean = all.size() == 1 && all[0].weight == 1 && divisor == 1;
    std::vector<optim::Weighted> some = all;
    float block[kBlock];
    if (all.empty()) std::ranges::fill(block, 0.0F);
    for (std::size_t first = 0; first < size_; first += kBlock) {
      const std::size_t count = std::min(kBlock, size_ - first);
      for (std::size_t i = 0; i < all.size(); ++i) {
        some[i].gradient = all[i].gradient.subspan(first, count);
      }
      const std::span<float> mean(block, count);
      if (!is_mean && !all.empty()) optim::mean_into(mean, some, divisor);
      take(first, is_mean ? some[0].gradient : mean);
    }
    return {};
  }

 private:
  std::size_t size_;
};

}  // namespace

std::shared_ptr<PushMaker> make_plain_maker(const MakerOptions& options) {
  return std::make_shared<PlainMaker>(options);
}

std::unique_ptr<PushMerger> make_plain_merger(const protocol::Configure& configure) {
  return std::make_unique<PlainMerger>(configure);
}

}  // namespace paceline::core::ps
