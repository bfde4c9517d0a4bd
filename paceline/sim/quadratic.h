#pragma once

#include <cstdint>
#include <span>

#include "paceline/core/gradient_source.h"

namespace paceline::sim {

// This objective stands in for a model. Each sample has a target drawn from its index, and the loss
// is half the squared distance of the parameters from it. It is cheap and gives the same bits on
// every machine. Every sample differs, so a misplaced gradient shows in the parameters.
class Quadratic final : public core::GradientSource {
 public:
  explicit Quadratic(std::uint64_t parameter_count) : parameter_count_(parameter_count) {}
  std::uint64_t parameter_count() const override { return parameter_count_; }
  void initial_parameters(std::span<float> parameters) override;
  Result<core::GradientResult> gradient(const core::GradientTask& task) override;

  // Returns a value in (0, 1], which is 1 at the origin.
  static double accuracy(std::span<const float> parameters);
  // Returns a multiple of 2^-11 in [-1, 1). So small sums are exact in any order, and means are
  // not.
  static float target(std::uint64_t sample, std::uint64_t parameter);

 private:
  std::uint64_t parameter_count_;
};

}  // namespace paceline::sim
