#include "paceline/core/push/local_push.h"

#include <algorithm>
#include <utility>

#include "paceline/algo/optim/shard_optimizer.h"
#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/core/push/gradient_work.h"
#include "paceline/core/shards.h"

namespace paceline::core {
namespace {

Result<std::vector<optim::ShardOptimizer>> make_rules(const MakerOptions& options) {
  std::vector<optim::ShardOptimizer> rules;
  for (const protocol::Shard& shard : options.shards) {
    const optim::OptimizerConfig config = config_of(options.local);
    auto rule = optim::ShardOptimizer::make(
        std::span(&config, 1), shard.count,
        parts_in(options.tensors, shard.begin, shard.begin + shard.count));
    if (!rule) return fail(rule.error());
    rules.push_back(std::move(*rule));
  }
  return rules;
}

class LocalMaker final : public PushMaker {
 public:
  LocalMaker(const MakerOptions& options, std::vector<optim::ShardOptimizer> rules)
      : options_(options),
        pool_(*options.pool),
        work_(options.seed, options.dataset_size),
        rules_(std::move(rules)),
        shards_(rules_.size()) {}

  bool makes_local_steps() const override { return true; }

  GradientComputed make(GradientSource& source, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    GradientComputed computed{.step = compute.step};
    OwnSteps* const own = source.own_steps();
    if (!compute.parameters.empty()) {
      if (own != nullptr && compute.keeps) own->read(to_write());
      take_in(compute.parameters, compute.keeps);
      if (own != nullptr) own->write(to_read());
    }
    if (compute.count > 0 && own != nullptr) {
      const auto made = own->step(compute.begin, compute.count, cancelled);
      if (made && made->is_declined) return {.step = compute.step, .declined = compute.count};
      note(compute, made, computed);
    } else if (compute.count > 0) {
      step(source, compute, cancelled, computed);
    }
    computed.loss = loss_;
    if (!compute.is_last) return computed;
    if (own != nullptr) own->read(to_write());
    push(compute, computed);
    if (own != nullptr && computed.samples == 0) own->write(to_read());
    return computed;
  }

  // The vectors of the whole model, one after the other, and the scalars.
  Payload optimizer(GradientSource& source) override {
    if (OwnSteps* const own = source.own_steps()) return own->optimizer();
    const std::size_t vectors = rules_.front().state_vectors();
    const std::vector<float> scalars = rules_.front().scalars();
    const std::size_t size = options_.shards.back().begin + options_.shards.back().count;
    const MutablePayload state = HeapPool().take((vectors * size + scalars.size()) * sizeof(float));
    const std::span<float> all = floats(state);
    for (std::size_t s = 0; s < rules_.size(); ++s) {
      const protocol::Shard& shard = options_.shards[s];
      std::vector<float> its(vectors * shard.count);
      rules_[s].read_state(its);
      for (std::size_t v = 0; v < vectors; ++v) {
        std::ranges::copy(std::span(its).subspan(v * shard.count, shard.count),
                          all.subspan(v * size + shard.begin).begin());
      }
    }
    std::ranges::copy(scalars, all.subspan(vectors * size).begin());
    return all.empty() ? nullptr : state;
  }

  void set_optimizer(GradientSource& source, const Payload& state) override {
    if (OwnSteps* const own = source.own_steps()) return own->set_optimizer(state);
    const std::size_t vectors = rules_.front().state_vectors();
    const std::size_t scalars = rules_.front().scalars().size();
    const std::size_t size = options_.shards.back().begin + options_.shards.back().count;
    const std::span<const float> all = floats(state);
    if (all.size() != vectors * size + scalars) return;
    for (std::size_t s = 0; s < rules_.size(); ++s) {
      const protocol::Shard& shard = options_.shards[s];
      std::vector<float> its;
      for (std::size_t v = 0; v < vectors; ++v) {
        const auto part = all.subspan(v * size + shard.begin, shard.count);
        its.insert(its.end(), part.begin(), part.end());
      }
      rules_[s].write_state(its, all.last(scalars));
    }
  }

 private:
  struct Shard {
    Payload merged;           // as it came from its server
    Payload pushed;           // what had changed since then, at the last push
    MutablePayload model;     // moved since
    MutablePayload gradient;  // of the last batch
  };

  std::vector<std::span<float>> to_write() const {
    std::vector<std::span<float>> model;
    for (const Shard& shard : shards_) model.push_back(floats(shard.model));
    return model;
  }
  std::vector<std::span<const float>> to_read() const {
    std::vector<std::span<const float>> model;
    for (const Payload& shard : model_) model.push_back(floats(shard));
    return model;
  }

  void take_in(const std::vector<Payload>& parameters, bool keeps) {
    if (!keeps) samples_ = 0;
    model_.clear();
    for (std::size_t s = 0; s < shards_.size(); ++s) {
      Shard& shard = shards_[s];
      const Payload before = std::exchange(shard.merged, parameters[s]);
      const std::size_t bytes = size_of(shard.merged);
      if (!shard.model) shard.model = pool_.take(bytes);
      if (!shard.gradient) shard.gradient = pool_.take(bytes);
      const std::span<float> model = floats(shard.model);
      const std::span<const float> merged = floats(shard.merged);
      if (keeps) {  // the model was at before - pushed when it was pushed
        const std::span<const float> then = floats(before);
        const std::span<const float> pushed = floats(shard.pushed);
        for (std::size_t i = 0; i < model.size(); ++i) {
          const float at_push = then[i] - pushed[i];
          // What has not changed may be infinite: a mask.
          model[i] = model[i] == at_push ? merged[i] : merged[i] + (model[i] - at_push);
        }
      } else {
        std::ranges::copy(merged, model.begin());
      }
      model_.push_back(shard.model);
    }
  }

  void step(GradientSource& source, const Compute& compute, const std::atomic<bool>& cancelled,
            GradientComputed& computed) {
    std::vector<std::span<float>> gradient;
    for (const Shard& shard : shards_) gradient.push_back(floats(shard.gradient));
    const auto result = work_(source, compute.begin, compute.count, model_, gradient, cancelled);
    if (!note(compute, result, computed)) return;
    const float full =
        static_cast<float>(static_cast<double>(compute.count) / static_cast<double>(compute.batch));
    for (std::size_t s = 0; s < shards_.size(); ++s) {
      rules_[s].begin(compute.lr * full, 1);
      rules_[s].move(0, floats(shards_[s].model), gradient[s]);
    }
  }

  // False: the batch has failed.
  bool note(const Compute& compute, const Result<GradientResult>& result,
            GradientComputed& computed) {
    if (!result) {
      computed.problem = to_string(result.error());
      return false;
    }
    loss_ = result->loss;
    computed.took = result->took;
    computed.waited = result->waited;
    samples_ += compute.count;
    return true;
  }

  void push(const Compute& compute, GradientComputed& computed) {
    bool finite = true;
    for (Shard& shard : shards_) {
      const MutablePayload change = pool_.take(size_of(shard.merged));
      std::ranges::transform(floats(shard.merged), floats(shard.model), floats(change).begin(),
                             [](float old, float now) { return old == now ? 0 : old - now; });
      finite = finite && is_finite(floats(change));
      computed.parts.push_back({change});
      shard.pushed = change;
    }
    if (!finite) start_again(computed);
    computed.samples = std::exchange(samples_, 0);
    computed.weight = compute.batch;
    if (computed.samples > 0) return;
    for (PushPart& part : computed.parts) part = {};
  }

  // From the merged model, with a fresh optimizer, as if this worker had made no step since.
  void start_again(GradientComputed& computed) {
    if (computed.problem.empty()) {
      computed.problem =
          "the model is not finite after some local steps; a smaller optimizer.lr may help";
    }
    samples_ = 0;
    for (Shard& shard : shards_) {
      std::ranges::copy(floats(shard.merged), floats(shard.model).begin());
      const MutablePayload nothing = pool_.take(size_of(shard.merged));
      std::ranges::fill(floats(nothing), 0.0F);
      shard.pushed = nothing;
    }
    rules_ = *make_rules(options_);
  }

  MakerOptions options_;
  BufferPool& pool_;
  GradientWork work_;
  std::vector<optim::ShardOptimizer> rules_;
  std::vector<Shard> shards_;
  std::vector<Payload> model_;  // of all shards, to read
  std::optional<float> loss_;   // of the last batch
  std::uint64_t samples_ = 0;   // since the last push
};

}  // namespace

Result<std::shared_ptr<PushMaker>> make_local_maker(const MakerOptions& options) {
  auto rules = make_rules(options);
  if (!rules) return fail(rules.error());
  return std::make_shared<LocalMaker>(options, std::move(*rules));
}

}  // namespace paceline::core
