#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "paceline/lockstep/replica.h"

namespace paceline::sim::lockstep {

// A replica of the simulated script's model.
struct Model {
  static constexpr std::size_t kWeights = 3;
  std::vector<float> values;
  float momentum = 0;
  std::vector<float> optimizer = {};  // State of a real optimizer.

  std::span<const float> weights() const { return std::span(values).first(kWeights); }
};

// Moves a model's padding by about `size`, alike in all replicas. Otherwise merges would skip it.
void stir(std::span<float> padding, std::uint64_t step, float size);

// A Learner does the arithmetic of all scripts of a run.
class Learner {
 public:
  virtual ~Learner() = default;
  virtual std::vector<Tensor> tensors() const = 0;
  virtual Model first_model(std::uint64_t seed) = 0;
  // Writes the mean gradient of these parts. `is_last` marks the last pass of a step.
  virtual void gradient(const Model& model, const paceline::lockstep::Ranges& parts, bool is_last,
                        bool is_shared, std::span<float> gradient) = 0;
  // The gradient is the mean over `weight` positions.
  virtual void update(Model& model, std::span<const float> gradient, double weight,
                      std::uint64_t step) = 0;
  // Sees each replica that has changed. Returns what is wrong, or nothing.
  virtual std::string check(std::span<const float> model, const protocol::Position& position) = 0;
  virtual bool is_done() const { return false; }
};

}  // namespace paceline::sim::lockstep
