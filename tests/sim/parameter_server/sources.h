#pragma once

#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "paceline/sim/quadratic.h"

namespace paceline::sim {

// This objective has layers. The gradient of a matrix has a low rank, except for one sample in 29.
// So a low-rank code usually succeeds, and sometimes must ask for more.
class LayeredQuadratic final : public core::GradientSource {
 public:
  explicit LayeredQuadratic(std::vector<TensorShape> tensors);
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

// Adds tables to a dense model, which may be empty. A sample pulls up to two rows of each table
// towards its targets. Some samples touch a row with a gradient of 0.
class TableQuadratic final : public core::GradientSource {
 public:
  // `dense` outlives this source.
  TableQuadratic(core::GradientSource& dense, std::vector<TensorShape> tables)
      : dense_(dense), tables_(std::move(tables)) {}
  std::uint64_t parameter_count() const override { return float_count(tensors()); }
  std::vector<Tensor> tensors() const override;
  void initial_parameters(std::span<float> parameters) override;
  Result<core::GradientResult> gradient(const core::GradientTask& task) override;

 private:
  core::GradientSource& dense_;
  std::vector<TensorShape> tables_;
};

// Multiplies the gradients of another source, as a bad GPU might.
class ScaledSource final : public core::GradientSource {
 public:
  explicit ScaledSource(core::GradientSource& source) : source_(source) {}
  void set_factor(float factor) { factor_ = factor; }
  // Returns the samples of all gradients since the last call.
  std::vector<std::uint64_t> take_samples() { return std::exchange(samples_, {}); }

  std::uint64_t parameter_count() const override { return source_.parameter_count(); }
  std::vector<Tensor> tensors() const override { return source_.tensors(); }
  void initial_parameters(std::span<float> all) override { source_.initial_parameters(all); }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override;

 private:
  core::GradientSource& source_;
  float factor_ = 1;
  std::vector<std::uint64_t> samples_;
};

}  // namespace paceline::sim
