#include "paceline/optim/shard_optimizer.h"

#include <algorithm>
#include <functional>
#include <limits>
#include <numeric>

#include "paceline/base/check.h"
#include "paceline/base/copy.h"
#include "paceline/base/text.h"

namespace paceline::optim {

Clipping Clipping::of(double norm, float max_norm, float max_value) {
  constexpr double kEpsilon = 1e-6;  // As in torch.nn.utils.clip_grad_norm_.
  const double scale = max_norm > 0 ? static_cast<double>(max_norm) / (norm + kEpsilon) : 1;
  return {static_cast<float>(std::min(scale, 1.0)), max_value};
}

Result<ShardOptimizer> ShardOptimizer::make(std::span<const OptimizerConfig> configs,
                                            std::size_t size, std::span<const ShardPart> parts) {
  ShardOptimizer shard;
  for (const OptimizerConfig& config : configs) {
    const auto optimizer = make_optimizer(config, 0);
    if (!optimizer) return fail(optimizer.error());
    const OptimizerState state = (*optimizer)->state();
    shard.state_vectors_ = std::max(shard.state_vectors_, state.vectors.size());
    shard.scalars_per_part_ = std::max(shard.scalars_per_part_, state.scalars.size());
    shard.configs_.push_back(config);
  }
  const ShardPart whole{size};
  std::size_t begin = 0;
  for (const ShardPart& part : parts.empty() ? std::span(&whole, 1) : parts) {
    shard.parts_.push_back({begin, begin + part.count, part.kind, part.group});
    begin += part.count;
    if (!is_trained(part.kind)) continue;
    if (part.group >= configs.size()) {
      return invalid(cat("no optimizer for group ", part.group, " of the parameters, there are ",
                         configs.size()));
    }
    if (part.kind == TensorKind::Table) {
      if (auto ok = check_for_table(configs[part.group]); !ok) return fail(ok.error());
    }
    shard.parts_.back().optimizer = make_optimizer(configs[part.group], part.count).value();
  }
  PACELINE_CHECK(begin == size, "the parts are those of the shard");
  return shard;
}

Status ShardOptimizer::check(std::span<const Hyperparameters> scheduled) const {
  if (!scheduled.empty() && scheduled.size() != configs_.size()) {
    return invalid(
        cat("it has ", scheduled.size(), " parameter groups, the run has ", configs_.size()));
  }
  for (std::size_t g = 0; g < scheduled.size(); ++g) {
    if (auto ok = check_change(configs_[g], scheduled[g].config); !ok) return ok;
  }
  for (const Part& part : parts_) {
    if (scheduled.empty() || part.kind != TensorKind::Table) continue;
    if (auto ok = check_for_table(scheduled[part.group].config); !ok) return ok;
  }
  return {};
}

void ShardOptimizer::begin(float lr, float share, const Backdating& backdating,
                           std::span<const Hyperparameters> scheduled, const Clipping& clipping) {
  for (std::uint32_t index = 0; index < parts_.size(); ++index) {
    Part& part = parts_[index];
    if (!part.optimizer) continue;
    const auto [rate, config, skipped] =
        scheduled.empty() ? Hyperparameters{1, configs_[part.group]} : scheduled[part.group];
    part.has_gradient = !std::ranges::binary_search(skipped, index);
    if (!part.has_gradient) continue;
    part.optimizer->set_config(config);
    part.optimizer->begin(lr * rate, backdating);
  }
  share_ = share;
  clipping_ = clipping;
}

std::span<const float> ShardOptimizer::clip(std::span<const float> gradient) {
  const float scale = clipping_.gradient_scale;
  const bool has_limit = clipping_.max_value > 0;
  if (scale == 1 && !has_limit) return gradient;
  const float limit = has_limit ? clipping_.max_value : std::numeric_limits<float>::infinity();
  clipped_.resize(gradient.size());
  std::ranges::transform(gradient, clipped_.begin(), [=](float value) {
    return std::min(std::max(value * scale, -limit), limit);
  });
  return clipped_;
}

void ShardOptimizer::move(std::size_t first, std::span<float> parameters,
                          std::span<const float> mean) {
  PACELINE_CHECK(mean.size() == parameters.size(), "a gradient for each parameter");
  auto part = std::ranges::upper_bound(parts_, first, {}, &Part::end);
  while (!parameters.empty()) {
    PACELINE_CHECK(part != parts_.end(), "the range lies in the shard");
    const std::size_t count = std::min(parameters.size(), part->end - first);
    if (part->has_gradient) {
      part->optimizer->move(first - part->begin, parameters.first(count), clip(mean.first(count)));
    } else if (part->kind == TensorKind::Buffer && share_ > 0) {
      for (std::size_t i = 0; i < count; ++i) parameters[i] -= share_ * mean[i];
    }
    parameters = parameters.subspan(count);
    mean = mean.subspan(count);
    first += count;
    ++part;
  }
}

// The sum has double precision, so that the cuts between blocks and shards hardly change it.
double ShardOptimizer::squared_norm(std::size_t first, std::span<const float> mean) const {
  const auto square = [](float value) {
    return static_cast<double>(value) * static_cast<double>(value);
  };
  double sum = 0;
  for (auto part = std::ranges::upper_bound(parts_, first, {}, &Part::end); !mean.empty(); ++part) {
    PACELINE_CHECK(part != parts_.end(), "the range lies in the shard");
    const auto values = mean.first(std::min(mean.size(), part->end - first));
    if (is_trained(part->kind))
      sum += std::transform_reduce(values.begin(), values.end(), 0.0, std::plus{}, square);
    mean = mean.subspan(values.size());
    first += values.size();
  }
  return sum;
}

template <typename Visit>
void ShardOptimizer::each_state(const Visit& visit) {
  for (std::size_t index = 0; index < parts_.size(); ++index) {
    const Part& part = parts_[index];
    if (part.optimizer) visit(index, part.begin, part.optimizer->state());
  }
}

void ShardOptimizer::clear_momentum() {
  each_state([&](std::size_t index, std::size_t, const OptimizerState& state) {
    if (configs_[parts_[index].group].name != "sgd") return;
    for (const std::span<float> velocity : state.vectors) std::ranges::fill(velocity, 0.0F);
  });
}

void ShardOptimizer::read_state(std::span<float> vectors) {
  const std::size_t size = parts_.back().end;
  PACELINE_CHECK(vectors.size() == state_vectors_ * size, "room for the whole state");
  std::ranges::fill(vectors, 0.0F);
  each_state([&](std::size_t, std::size_t first, const OptimizerState& state) {
    for (std::size_t v = 0; v < state.vectors.size(); ++v)
      copy_to(state.vectors[v], vectors.subspan(v * size + first).begin());
  });
}

std::vector<float> ShardOptimizer::scalars() {
  std::vector<float> all(parts_.size() * scalars_per_part_);
  each_state([&](std::size_t index, std::size_t, const OptimizerState& state) {
    copy_to(state.scalars, std::span(all).subspan(index * scalars_per_part_).begin());
  });
  return all;
}

bool ShardOptimizer::write_state(std::span<const float> vectors, std::span<const float> scalars) {
  const std::size_t size = parts_.back().end;
  if (vectors.size() != state_vectors_ * size) return false;
  if (scalars.size() != parts_.size() * scalars_per_part_) return false;
  each_state([&](std::size_t index, std::size_t first, const OptimizerState& state) {
    for (std::size_t v = 0; v < state.vectors.size(); ++v)
      copy_to(vectors.subspan(v * size + first, state.vectors[v].size()), state.vectors[v].begin());
    copy_to(scalars.subspan(index * scalars_per_part_, state.scalars.size()),
            state.scalars.begin());
  });
  return true;
}

}  // namespace paceline::optim
