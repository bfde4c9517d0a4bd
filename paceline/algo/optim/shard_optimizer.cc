#include "paceline/algo/optim/shard_optimizer.h"

#include <algorithm>
#include <limits>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/copy.h"
#include "paceline/base/text.h"

namespace paceline::optim {

Result<ShardOptimizer> ShardOptimizer::make(std::span<const OptimizerConfig> configs,
                                            std::size_t size, std::span<const ShardPart> parts) {
  ShardOptimizer shard;
  std::size_t end = 0;
  for (const ShardPart& part : parts) {
    end += part.count;
    const bool goes_on = !shard.parts_.empty() && shard.parts_.back().kind == part.kind &&
                         shard.parts_.back().group == part.group;
    if (!goes_on) shard.parts_.push_back({end, part.kind, part.group});
    shard.parts_.back().end = end;
  }
  if (shard.parts_.empty()) shard.parts_.push_back({size, TensorKind::Trained});
  PACELINE_CHECK(shard.parts_.back().end == size, "the parts are those of the shard");
  std::vector<std::pair<std::size_t, std::size_t>> ranges(configs.size(), {size, 0});
  std::size_t begin = 0;
  for (const Part& part : shard.parts_) {
    if (part.kind == TensorKind::Trained) {
      if (part.group >= configs.size()) {
        return fail(Code::InvalidArgument, cat("no optimizer for group ", part.group,
                                               " of the parameters, there are ", configs.size()));
      }
      auto& [first, last] = ranges[part.group];
      first = std::min(first, begin);
      last = part.end;
    }
    begin = part.end;
  }
  for (std::size_t g = 0; g < configs.size(); ++g) {
    const auto [first, last] = ranges[g];
    auto optimizer = make_optimizer(configs[g], last - std::min(first, last));
    if (!optimizer) return fail(optimizer.error());
    shard.groups_.push_back({first, configs[g], std::move(*optimizer)});
  }
  return shard;
}

Status ShardOptimizer::check(std::span<const Hyperparameters> scheduled) const {
  if (!scheduled.empty() && scheduled.size() != groups_.size()) {
    return fail(Code::InvalidArgument, cat("it has ", scheduled.size(),
                                           " parameter groups, the run has ", groups_.size()));
  }
  for (std::size_t g = 0; g < scheduled.size(); ++g) {
    if (auto ok = check_change(groups_[g].config, scheduled[g].config); !ok) return ok;
  }
  return {};
}

void ShardOptimizer::begin(float lr, float share, const Backdating& backdating,
                           std::span<const Hyperparameters> scheduled, const Clipping& clipping) {
  for (std::size_t g = 0; g < groups_.size(); ++g) {
    const auto [rate, config] =
        g < scheduled.size() ? scheduled[g] : Hyperparameters{1, groups_[g].config};
    groups_[g].optimizer->set_config(config);
    groups_[g].optimizer->begin(lr * rate, backdating);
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
    if (part->kind == TensorKind::Trained) {
      const Group& group = groups_[part->group];
      group.optimizer->move(first - group.first, parameters.first(count), clip(mean.first(count)));
    } else if (part->kind == TensorKind::Buffer) {
      for (std::size_t i = 0; i < count; ++i) parameters[i] -= share_ * mean[i];
    }
    parameters = parameters.subspan(count);
    mean = mean.subspan(count);
    first += count;
    ++part;
  }
}

template <typename Visit>
void ShardOptimizer::each_run(const Visit& visit) {
  std::size_t begin = 0;
  for (const Part& part : parts_) {
    if (part.kind == TensorKind::Trained) {
      const Group& group = groups_[part.group];
      const OptimizerState state = group.optimizer->state();
      for (std::size_t v = 0; v < state.vectors.size(); ++v) {
        visit(v, begin, state.vectors[v].subspan(begin - group.first, part.end - begin));
      }
    }
    begin = part.end;
  }
}

std::size_t ShardOptimizer::state_vectors() {
  std::size_t most = 0;
  for (const Group& group : groups_) most = std::max(most, group.optimizer->state().vectors.size());
  return most;
}

void ShardOptimizer::read_state(std::span<float> vectors) {
  const std::size_t size = parts_.back().end;
  PACELINE_CHECK(vectors.size() == state_vectors() * size, "room for the whole state");
  std::ranges::fill(vectors, 0.0F);
  each_run([&](std::size_t v, std::size_t first, std::span<float> numbers) {
    copy_to(numbers, vectors.subspan(v * size + first).begin());
  });
}

std::vector<float> ShardOptimizer::scalars() {
  std::vector<float> all;
  for (const Group& group : groups_) {
    const std::span<float> its = group.optimizer->state().scalars;
    all.insert(all.end(), its.begin(), its.end());
  }
  return all;
}

bool ShardOptimizer::write_state(std::span<const float> vectors, std::span<const float> scalars) {
  const std::size_t size = parts_.back().end;
  if (vectors.size() != state_vectors() * size || scalars.size() != this->scalars().size()) {
    return false;
  }
  each_run([&](std::size_t v, std::size_t first, std::span<float> numbers) {
    copy_to(vectors.subspan(v * size + first, numbers.size()), numbers.begin());
  });
  for (const Group& group : groups_) {
    const std::span<float> its = group.optimizer->state().scalars;
    copy_to(scalars.first(its.size()), its.begin());
    scalars = scalars.subspan(its.size());
  }
  return true;
}

}  // namespace paceline::optim
