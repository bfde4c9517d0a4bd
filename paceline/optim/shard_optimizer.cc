#include "paceline/optim/shard_optimizer.h"

#include <algorithm>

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
                                            std::size_t size, std::span<const ShardPart> parts,
                                            processing::Processor& processor) {
  ShardOptimizer shard;
  shard.processor_ = &processor;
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
    shard.parts_.back().optimizer =
        make_optimizer(configs[part.group], part.count, processor).value();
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
    part.rule = {};
    if (part.kind == TensorKind::Buffer && share > 0) part.rule = kernels::BufferStep{share};
    if (!part.optimizer) continue;
    const auto [rate, config, skipped] =
        scheduled.empty() ? Hyperparameters{1, configs_[part.group]} : scheduled[part.group];
    if (std::ranges::binary_search(skipped, index)) continue;
    part.optimizer->relocate();
    part.optimizer->set_config(config);
    part.rule = part.optimizer->begin(lr * rate, backdating);
  }
  clipping_ = clipping;
}

template <typename Visit>
void ShardOptimizer::each_part(std::size_t first, std::size_t count, const Visit& visit) const {
  auto part = std::ranges::upper_bound(parts_, first, {}, &Part::end);
  for (std::size_t begin = 0; begin < count; ++part) {
    PACELINE_CHECK(part != parts_.end(), "the range lies in the shard");
    const std::size_t end = std::min(count, part->end - first);
    visit(*part, begin, end);
    begin = end;
  }
}

void ShardOptimizer::move(std::size_t first, std::span<float> parameters, const Mean& mean,
                          std::span<float> snapshot) {
  PACELINE_CHECK(mean.size() == parameters.size(), "a gradient for each parameter");
  PACELINE_CHECK(snapshot.empty() || snapshot.size() == parameters.size(),
                 "a place for each weight");
  blocks_.clear();
  each_part(first, mean.size(), [&](const Part& part, std::size_t begin, std::size_t end) {
    mean.cut(begin, end, [&](kernels::Range range) {
      blocks_.push_back({range, &part.rule, first + range.first - part.begin});
    });
  });
  const kernels::Update update{.mean = mean.kernel(),
                               .blocks = blocks_.data(),
                               .weights = parameters.data(),
                               .snapshot = snapshot.empty() ? nullptr : snapshot.data(),
                               .streams = processing::should_stream(snapshot.size()),
                               .gradient_scale = clipping_.gradient_scale,
                               .max_value = clipping_.max_value};
  processor_->run(update, mean.launch(blocks_.size()));
}

double ShardOptimizer::squared_norm(std::size_t first, const Mean& mean) const {
  std::vector<ShardPart> parts;
  each_part(first, mean.size(), [&](const Part& part, std::size_t begin, std::size_t end) {
    parts.push_back({end - begin, part.kind});
  });
  return measure(*processor_, mean, parts).trained;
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
    for (const std::span<float> velocity : state.vectors)
      processing::fill(*processor_, velocity, 0);
  });
}

void ShardOptimizer::read_state(std::span<float> vectors) {
  const std::size_t size = parts_.back().end;
  PACELINE_CHECK(vectors.size() == state_vectors_ * size, "room for the whole state");
  for (const Part& part : parts_) {
    const OptimizerState state = part.optimizer ? part.optimizer->state() : OptimizerState{};
    for (std::size_t v = 0; v < state_vectors_; ++v) {
      const std::span<float> place = vectors.subspan(v * size + part.begin, part.end - part.begin);
      if (v < state.vectors.size()) {
        processing::copy(*processor_, state.vectors[v], place);
      } else {
        processing::fill(*processor_, place, 0);
      }
    }
  }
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
    for (std::size_t v = 0; v < state.vectors.size(); ++v) {
      const auto values = vectors.subspan(v * size + first, state.vectors[v].size());
      processing::copy(*processor_, values, state.vectors[v]);
    }
    copy_to(scalars.subspan(index * scalars_per_part_, state.scalars.size()),
            state.scalars.begin());
  });
  return true;
}

}  // namespace paceline::optim
