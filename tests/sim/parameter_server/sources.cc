#include "tests/sim/parameter_server/sources.h"

#include <algorithm>
#include <numeric>

#include "paceline/base/random.h"
#include "paceline/base/text.h"

namespace paceline::sim {

LayeredQuadratic::LayeredQuadratic(std::vector<TensorShape> tensors)
    : tensors_(std::move(tensors)),
      vectors_(std::accumulate(
          tensors_.begin(), tensors_.end(), std::uint64_t{0},
          [](std::uint64_t sum, const TensorShape& tensor) { return sum + tensor.size(); })) {}

std::vector<Tensor> LayeredQuadratic::tensors() const {
  std::vector<Tensor> tensors;
  for (const TensorShape& shape : tensors_) {
    tensors.push_back({.name = cat("layer", tensors.size()), .shape = {shape.rows, shape.columns}});
    if (shape.columns == 1) tensors.back().shape.pop_back();
  }
  return tensors;
}

Result<core::GradientResult> LayeredQuadratic::gradient(const core::GradientTask& task) {
  constexpr std::uint64_t kColumns = 3;  // Columns that each matrix draws.
  constexpr std::uint64_t kOdd = 29;
  const auto target = Quadratic::target;
  std::vector<float> flat;
  for (const auto& shard : task.parameters) flat.insert(flat.end(), shard.begin(), shard.end());
  std::vector<float> all(flat.size());
  const auto result = vectors_.gradient({task.samples, {flat}, {all}});
  std::uint64_t begin = 0;
  for (const TensorShape& tensor : tensors_) {
    const std::uint64_t size = tensor.columns > 1 ? tensor.size() : 0;
    for (std::uint64_t i = 0; i < size; ++i) {
      float sum = 0;
      for (const std::uint64_t sample : task.samples) {
        const float far = flat[begin] - target(sample, begin);
        const float column = 1 + target(sample % kColumns, begin + i / tensor.columns);
        const float row = 1 + target(sample, begin + i % tensor.columns);
        const bool is_odd = sample % kOdd == kOdd - 1;
        sum += far * column * row / 4 + (is_odd ? target(sample, begin + i) / 2 : 0.0F);
      }
      all[begin + i] = sum / static_cast<float>(task.samples.size());
    }
    begin += tensor.size();
  }
  auto from = all.begin();
  for (const auto& shard : task.gradient) {
    const auto to = from + static_cast<std::ptrdiff_t>(shard.size());
    std::copy(from, to, shard.begin());
    from = to;
  }
  return result;
}

std::vector<Tensor> TableQuadratic::tensors() const {
  std::vector<Tensor> tensors;
  if (dense_.parameter_count() > 0) tensors = dense_.tensors();
  for (const TensorShape& shape : tables_) {
    tensors.push_back(
        {cat("table", tensors.size()), {shape.rows, shape.columns}, TensorKind::Table});
  }
  return tensors;
}

void TableQuadratic::initial_parameters(std::span<float> parameters) {
  dense_.initial_parameters(parameters.first(dense_.parameter_count()));
  for (std::size_t i = dense_.parameter_count(); i < parameters.size(); ++i)
    parameters[i] = 3 + Quadratic::target(0, i);
}

Result<core::GradientResult> TableQuadratic::gradient(const core::GradientTask& task) {
  const auto count = static_cast<float>(task.samples.size());
  for (const std::uint64_t sample : task.samples) {
    Rng rng(sample);
    for (std::size_t t = 0; t < task.tables.size(); ++t) {
      for (std::uint64_t n = t == 0 ? 1 + rng.below(2) : rng.below(3); n > 0; --n) {
        const auto row = static_cast<std::uint32_t>(rng.below(task.tables[t].rows));
        const bool is_zero = n == 2 && rng.chance(1, 4);
        std::vector<float> values;
        for (const float w : task.tables[t].row(row))
          values.push_back(is_zero ? 0 : (w - Quadratic::target(sample, values.size())) / count);
        if (const Status ok = task.table_gradients[t].add(row, values); !ok)
          return fail(ok.error());
      }
    }
  }
  return dense_.gradient(task);
}

Result<core::GradientResult> ScaledSource::gradient(const core::GradientTask& task) {
  samples_.insert(samples_.end(), task.samples.begin(), task.samples.end());
  auto result = source_.gradient(task);
  if (!result || factor_ == 1) return result;
  for (const std::span<float> shard : task.gradient) {
    for (float& value : shard) value *= factor_;
  }
  for (std::size_t t = 0; t < task.tables.size(); ++t) {
    core::RowGradient& scaled = task.table_gradients[t];
    const core::RowGradient rows = std::exchange(scaled, core::RowGradient(task.tables[t]));
    std::vector<float> values(task.tables[t].columns);
    auto next = rows.values().begin();
    for (const std::uint32_t row : rows.numbers()) {
      for (float& value : values) value = factor_ * *next++;
      if (const Status ok = scaled.add(row, values); !ok) return fail(ok.error());
    }
  }
  result->squared_norm.reset();
  return result;
}

}  // namespace paceline::sim
