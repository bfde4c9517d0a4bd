#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/optim/momentum.h"
#include "paceline/optim/traits.h"
#include "paceline/processing/processor.h"

namespace paceline::kernels {
class Rule;  // kernels/rules.h
}  // namespace paceline::kernels

namespace paceline::optim {

// Views all state that the next update depends on. A kernel may read it or write it in place.
struct OptimizerState {
  std::vector<std::span<float>> vectors;  // [size] each: a number for each parameter
  std::span<float> scalars;               // the same for all of them
};

// Holds an update rule and its state for one shard of the flat parameter vector. The rule works
// elementwise, so the result has the same bits for any sharding and any processor.
// The class is not thread-safe: a shard has one owner.
class Optimizer {
 public:
  // `config` must have passed check(). It decides which state the optimizer keeps (traits.h). The
  // processor holds the vectors, and outlives the optimizer.
  Optimizer(const OptimizerConfig& config, std::size_t size, processing::Processor& processor);
  virtual ~Optimizer() = default;

  // Begins one update. The caller then applies the rule to each element once, in ranges of any
  // order. An update of a table moves only some rows.
  virtual kernels::Rule begin(float lr, const Backdating& backdating) = 0;

  // Sets the hyperparameters of the following updates, as a scheduler does. The state stays, so
  // `config` must have passed check_change().
  void set_config(const OptimizerConfig& config) { config_ = config; }

  // Returns the state for a checkpoint. The number and sizes of the views depend only on the config
  // and the size.
  OptimizerState state();
  void relocate();  // See processing::relocate(). It ends the life of those views.

 protected:
  const OptimizerConfig& config() const { return config_; }
  float* vector(std::string_view key);  // The optimizer must keep it.
  float& scalar(std::size_t index) { return scalars_[index]; }
  // Adds an update's share of a step to the first scalar, and returns the sum. Like all state, that
  // is a float. It stops growing after 2^24 updates, long after each bias correction has reached 1.
  double count_steps(double share) { return scalars_[0] += static_cast<float>(share); }

 private:
  OptimizerConfig config_;
  processing::Processor& processor_;
  std::vector<std::string_view> keys_;  // Of the vectors.
  std::vector<processing::Vector> vectors_;
  std::vector<float> scalars_;
};

// `size` is the number of floats in the shard. Errors name the key, such as "optimizer.momentum".
Result<std::unique_ptr<Optimizer>> make_optimizer(
    const OptimizerConfig& config, std::size_t size,
    processing::Processor& processor = processing::serial_processor());

}  // namespace paceline::optim
