#include "paceline/core/push/script_push.h"

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/push/gradient_work.h"

namespace paceline::core {
namespace {

class ScriptMaker final : public PushMaker {
 public:
  explicit ScriptMaker(BufferPool& pool) : pool_(pool) {}

  // It uses its samples one after the other, as with local steps, because the script reads ahead.
  bool makes_local_steps() const override { return true; }

  GradientComputed make(GradientSource& source, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    OwnSteps* const script = source.own_steps();
    PACELINE_CHECK(script != nullptr, "a script makes its own steps");
    GradientComputed computed{.step = compute.step};
    std::vector<std::span<const float>> model;
    for (const Payload& shard : compute.parameters) model.push_back(floats(shard));
    script->write(model);
    const auto made = script->step(compute.begin, compute.count, cancelled);
    if (!made) {
      computed.problem = to_string(made.error());
    } else if (cancelled) {  // it may have stopped in the middle
      computed.problem = "nobody wants this gradient any more";
    } else {
      std::vector<std::span<float>> gradient;
      for (const Payload& shard : compute.parameters) {
        const MutablePayload payload = pool_.take(size_of(shard));
        gradient.push_back(floats(payload));
        computed.parts.push_back({payload});
      }
      computed.rates = script->gradient(gradient);
      computed.loss = made->loss;
      computed.took = made->took;
      computed.waited = made->waited;
      computed.samples = compute.count;
      if (computed.rates.empty())
        computed.problem = cat(kNotFinite, "; a smaller learning rate may help");
    }
    if (computed.problem.empty()) return computed;
    computed.samples = 0;
    computed.parts.assign(compute.parameters.size(), {});
    return computed;
  }

 private:
  BufferPool& pool_;
};

}  // namespace

std::shared_ptr<PushMaker> make_script_maker(const MakerOptions& options) {
  return std::make_shared<ScriptMaker>(*options.pool);
}

}  // namespace paceline::core
