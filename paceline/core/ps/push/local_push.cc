#include "paceline/core/ps/push/local_push.h"

#include <algorithm>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"

namespace paceline::core::ps {
namespace {

class LocalMaker final : public PushMaker {
 public:
  explicit LocalMaker(const MakerOptions& options)
      : optimizer_{options.local, options.shards},
        seed_(options.seed),
        tensors_(options.tensors),
        pool_(*options.pool),
        shards_(options.shards.size()) {}

  GradientComputed make(Trainer& trainer, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    GradientComputed computed{.step = compute.step};
    if (!prepare(trainer)) return {.step = compute.step, .error = to_string(prepared_->error())};
    if (!compute.parameters.empty()) load(trainer, compute.parameters, compute.rebases);
    if (compute.count > 0) {
      const float fraction = static_cast<float>(static_cast<double>(compute.count) /
                                                static_cast<double>(compute.batch));
      const auto result = trainer.local_step({seed_, compute.begin, compute.count, cancelled},
                                             compute.lr * fraction);
      if (result && result->is_declined) return declined(compute);
      if (result) {
        loss_ = result->loss;
        computed.took = result->took;
        computed.waited = result->waited;
        samples_ += compute.count;
      } else {
        computed.problem = to_string(result.error());
      }
    }
    computed.loss = loss_;
    if (compute.is_last) push(trainer, computed);
    return computed;
  }

  Payload optimizer(Trainer& trainer) override {
    return prepare(trainer) ? trainer.read_optimizer() : nullptr;
  }

  void set_optimizer(Trainer& trainer, const Payload& state) override {
    if (prepare(trainer)) trainer.write_optimizer(state);
  }

 private:
  struct Shard {
    Payload merged;  // The server sent these parameters last.
    Payload pushed;  // The last push had this delta.
    std::span<float> model;
  };

  // The shards lie side by side, so a script sees them as one vector without a copy.
  void allocate(const std::vector<Payload>& parameters) {
    std::size_t bytes = 0;
    for (const Payload& shard : parameters) bytes += size_of(shard);
    memory_ = pool_.take(bytes);
    std::span<float> rest = floats(memory_);
    for (std::size_t s = 0; s < shards_.size(); ++s) {
      shards_[s].model = model_.emplace_back(rest.first(floats(parameters[s]).size()));
      rest = rest.subspan(model_.back().size());
    }
  }

  // The constructor cannot do this, because only the compute thread may call the trainer.
  bool prepare(Trainer& trainer) {
    if (!prepared_) prepared_ = trainer.reset_optimizer(optimizer_);
    return prepared_->has_value();
  }

  // With `rebases`, the steps since the last push stay on top of the merged parameters.
  void load(Trainer& trainer, const std::vector<Payload>& parameters, bool rebases) {
    if (rebases) trainer.read_model(model_);
    if (!rebases) samples_ = 0;
    if (!memory_) allocate(parameters);
    for (std::size_t s = 0; s < shards_.size(); ++s) {
      Shard& shard = shards_[s];
      const Payload before = std::exchange(shard.merged, parameters[s]);
      const std::span<float> model = shard.model;
      const std::span<const float> merged = floats(shard.merged);
      if (rebases) {
        const std::span<const float> old = floats(before);
        const std::span<const float> pushed = floats(shard.pushed);
        for (std::size_t i = 0; i < model.size(); ++i) {
          const float at_push = old[i] - pushed[i];
          // An unchanged value may be infinite, as in an attention mask.
          model[i] = model[i] == at_push ? merged[i] : merged[i] + (model[i] - at_push);
        }
      } else {
        std::ranges::copy(merged, model.begin());
      }
    }
    trainer.load_model(model_);
  }

  void push(Trainer& trainer, GradientComputed& computed) {
    trainer.read_model(model_);
    bool finite = true;
    for (Shard& shard : shards_) {
      shard.pushed = nullptr;  // The pool can give its memory again.
      const MutablePayload delta = pool_.take(size_of(shard.merged));
      std::ranges::transform(floats(shard.merged), shard.model, floats(delta).begin(),
                             [](float old, float now) { return old == now ? 0 : old - now; });
      finite = finite && is_finite(floats(delta));
      computed.parts.push_back({delta});
      shard.pushed = delta;
    }
    if (!finite) discard_steps(computed);
    computed.samples = std::exchange(samples_, 0);
    computed.norm = norm(&Shard::pushed) / (1 + norm(&Shard::merged));
    if (computed.samples > 0) return;
    for (PushPart& part : computed.parts) part = {};
    trainer.load_model(model_);
  }

  double norm(Payload Shard::*vector) const {
    std::vector<std::span<const float>> views;
    views.reserve(shards_.size());
    for (const Shard& shard : shards_) views.push_back(floats(shard.*vector));
    return norm_of(views, tensors_);
  }

  // The worker starts again from the merged model, as if it had made no step since.
  void discard_steps(GradientComputed& computed) {
    if (computed.problem.empty()) {
      computed.problem =
          "the model is not finite after some local steps; a smaller optimizer.lr may help";
    }
    samples_ = 0;
    for (Shard& shard : shards_) {
      std::ranges::copy(floats(shard.merged), shard.model.begin());
      const MutablePayload zeros = pool_.take(size_of(shard.merged));
      std::ranges::fill(floats(zeros), 0.0F);
      shard.pushed = zeros;
    }
    prepared_.reset();
  }

  LocalOptimizer optimizer_;
  std::uint64_t seed_;
  std::vector<Tensor> tensors_;
  BufferPool& pool_;
  std::optional<Status> prepared_;  // It is null until the trainer has a fresh optimizer.
  std::vector<Shard> shards_;
  MutablePayload memory_;                // The local steps move these parameters.
  std::vector<std::span<float>> model_;  // Each span is one Shard::model.
  std::optional<float> loss_;            // The last batch had this loss.
  std::uint64_t samples_ = 0;            // The steps since the last push trained this many.
};

}  // namespace

std::shared_ptr<PushMaker> make_local_maker(const MakerOptions& options) {
  return std::make_shared<LocalMaker>(options);
}

}  // namespace paceline::core::ps
