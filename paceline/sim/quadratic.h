#pragma once

#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "paceline/core/worker/gradient_source.h"

namespace paceline::sim {

// Something to train without a model: each sample has a target drawn from its index, the loss is
// half the squared distance of the parameters to it. Cheap, the same bits on every machine, and
// different for every sample, so that one gradient in a wrong place shows in the parameters.
class Quadratic final : public core::GradientSource {
 public:
  explicit Quadratic(std::uint64_t parameter_count) : parameter_count_(parameter_count) {}
  std::uint64_t parameter_count() const override { return parameter_count_; }
  void initial_parameters(std::span<float> parameters) override;
  Result<core::GradientResult> gradient(const core::GradientTask& task) override;

  // In (0, 1], 1 at the bottom of the bowl.
  static double accuracy(std::span<const float> parameters);

 private:
  std::uint64_t parameter_count_;
};

// The same with layers: the gradient of a matrix is a sum of few products of a column and a row,
// times how far its first number is from its target; that of one sample of twenty-nine has every
// rank. So a low-rank code has something to find, and now and then finds that it was not enough.
class LayeredBowl final : public core::GradientSource {
 public:
  explicit LayeredBowl(std::vector<TensorShape> tensors);
  std::uint64_t parameter_count() const override { return vectors_.parameter_count(); }
  std::vector<Tensor> tensors() const override;
  void initial_parameters(std::span<float> parameters) override {
    vectors_.initial_parameters(parameters);
  }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override;

 private:
  std::vector<TensorShape> tensors_;
  Quadratic vectors_;
};

}  // namespace paceline::sim
