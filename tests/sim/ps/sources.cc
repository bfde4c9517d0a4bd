#include "tests/sim/ps/sources.h"

#include <algorithm>
#include <numeric>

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

Result<core::GradientResult> ScaledSource::gradient(const core::GradientTask& task) {
  samples_.insert(samples_.end(), task.samples.begin(), task.samples.end());
  auto result = source_.gradient(task);
  if (!result || factor_ == 1) return result;
  for (const std::span<float> shard : task.gradient) {
    for (float& value : shard) value *= factor_;
  }
  result->is_finite.reset();
  return result;
}

}  // namespace paceline::sim
