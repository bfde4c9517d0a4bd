#include "paceline/parameter_server/ahead/predictor.h"

#include <algorithm>
#include <array>
#include <utility>

#include "paceline/optim/mean.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {
namespace {

// Joins neighbours of one kind, because each launch on a GPU has a fixed cost.
std::vector<ShardPart> runs_of(std::span<const ShardPart> parts) {
  std::vector<ShardPart> runs;
  for (const ShardPart& part : parts) {
    if (runs.empty() || runs.back().kind != part.kind) runs.push_back({0, part.kind});
    runs.back().count += part.count;
  }
  return runs;
}

}  // namespace

double weight_of(const core::GradientComputed& computed) {
  return std::max(computed.reduction.weight.value_or(static_cast<double>(computed.samples)), 0.0);
}

core::GradientComputed Predictor::compute(Trainer& trainer, const core::Compute& compute,
                                          const Pass& pass, const std::atomic<bool>& cancelled) {
  if (const Status allocated = allocate(pass.terms); !allocated)
    return {.step = compute.step, .error = to_string(allocated.error())};
  core::Compute predicted{.step = compute.step, .begin = compute.begin, .count = compute.count};
  for (std::size_t s = 0; s < shards_.size(); ++s) {
    auto& [parts, prediction, weights] = shards_[s];
    const std::span<const float> pulled = floats(compute.parameters[s]);
    processing::relocate(*options_.processor, weights);
    if (pass.weights == Pass::Weights::Fresh) prediction.reset(weights.span(), pulled);
    if (pass.weights == Pass::Weights::Rebased) prediction.rebase(weights.span(), pulled);
    predicted.parameters.push_back(weights.payload());
    predicted.unsent.push_back(true);
  }
  core::GradientComputed computed =
      make_plain_encoder(options_)->make(trainer, predicted, cancelled);
  if (computed.samples == 0) return computed;
  predict(computed, pass.terms);
  if (pass.mean_weight > 0) average(computed, pass);
  return computed;
}

Status Predictor::allocate(const protocol::Lookahead& terms) {
  if (!shards_.empty()) return {};
  std::vector<Shard> shards;
  for (const protocol::Shard& shard : options_.shards) {
    auto parts = parts_in(options_.tensors, shard.begin, shard.begin + shard.count);
    auto prediction =
        optim::Prediction::make(terms.optimizers, shard.count, parts, *options_.processor);
    if (!prediction) return fail(prediction.error());
    shards.push_back(
        {std::move(parts), std::move(*prediction), options_.processor->allocate(shard.count)});
  }
  shards_ = std::move(shards);
  return {};
}

void Predictor::predict(const core::GradientComputed& computed, const protocol::Lookahead& terms) {
  std::vector<protocol::Hyperparameters> groups = computed.hyperparameters;
  for (std::size_t group = groups.size(); group < terms.optimizers.size(); ++group)
    groups.push_back({1, terms.optimizers[group]});
  const protocol::Reduction& limits = computed.reduction;
  const optim::Prediction::Update update{
      .lr = terms.lr,
      .share = std::min(static_cast<double>(computed.samples) / terms.step_size, 1.0),
      .behind = terms.behind,
      .speed_share = terms.speed_share,
      .clipping = optim::Clipping::of(computed.norm, limits.max_norm, limits.max_value)};
  for (std::size_t s = 0; s < shards_.size(); ++s) {
    shards_[s].prediction.add(shards_[s].weights.span(), floats(computed.parts[s].payload), update,
                              for_optimizer(groups));
  }
}

// The buffers come from the newest pass, because a mean would round constant ones. But a pass that
// the script has skipped has only zeros.
void Predictor::average(core::GradientComputed& computed, const Pass& pass) const {
  const double total = pass.mean_weight + weight_of(computed);
  const auto earlier_share = static_cast<float>(pass.mean_weight / total);
  for (std::size_t s = 0; s < shards_.size(); ++s) {
    const std::span<const float> earlier = floats(pass.mean[s].payload);
    const std::span<const float> newest = floats(computed.parts[s].payload);
    const MutablePayload mean =
        processing::take(*options_.processor, newest.size_bytes(), *options_.pool);
    std::size_t first = 0;
    for (const ShardPart& part : runs_of(shards_[s].parts)) {
      const std::span<float> out = floats(mean).subspan(first, part.count);
      const std::array<optim::Weighted, 2> both{
          {{earlier.subspan(first, part.count), earlier_share},
           {newest.subspan(first, part.count), 1 - earlier_share}}};
      if (is_trained(part.kind)) {
        optim::mean_into(out, both, 1, *options_.processor);
      } else {
        const optim::Weighted& chosen = weight_of(computed) > 0 ? both.back() : both.front();
        processing::copy(*options_.processor, chosen.gradient, out);
      }
      first += part.count;
    }
    computed.parts[s] = {mean};
  }
}

}  // namespace paceline::parameter_server
