#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/optim/momentum.h"
#include "paceline/processing/processor.h"

namespace paceline::kernels {
class Rule;  // kernels/rules.h
}  // namespace paceline::kernels

namespace paceline::optim {

// Holds the [optimizer] table of a configuration, without the learning rate. The run owns the
// learning rate (schedule.h) and passes it with each step.
struct OptimizerConfig {
  std::string name = "sgd";  // sgd, adam, adamw, adagrad, sparse_adam
  double momentum = 0;       // sgd: 0 <= momentum < 1
  bool nesterov = false;     // sgd: looks ahead along the momentum; needs momentum > 0
  double weight_decay = 0;   // >= 0. adamw: decoupled; sparse_adam: 0; else added to the gradient
  double beta1 = 0.9;        // adam, adamw, sparse_adam: decay of the mean, 0 <= beta1 < 1
  double beta2 = 0.999;      // adam, adamw, sparse_adam: decay of the mean square, like beta1
  double eps = 1e-8;         // all but sgd: > 0
  double lr_decay = 0;       // adagrad: >= 0
  double initial_accumulator_value = 0;  // adagrad: >= 0

  bool operator==(const OptimizerConfig&) const = default;
};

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
  // The processor holds the `vectors` of the state, and outlives the optimizer.
  Optimizer(std::size_t size, std::size_t vectors, processing::Processor& processor);
  virtual ~Optimizer() = default;

  // Applies one update in place, in one pass over memory. `parameters` and `gradient` are [size]
  // and must not overlap. A wrong size is a bug, because the caller has checked the network input.
  void step(std::span<float> parameters, std::span<const float> gradient, float lr,
            const Backdating& backdating = {});

  // Begins the same update for a caller that runs the kernel itself. The caller then applies the
  // rule to each element once, in ranges of any order. An update of a table moves only some rows.
  virtual kernels::Rule begin(float lr, const Backdating& backdating) = 0;

  // Sets the hyperparameters of the following updates, as a scheduler does. The state stays, so
  // `config` must have passed check_change().
  virtual void set_config(const OptimizerConfig& config) = 0;

  std::size_t size() const { return size_; }

  // Returns the state for a checkpoint. The number and sizes of the views depend only on the config
  // and the size.
  OptimizerState state();
  void relocate();  // See processing::relocate(). It ends the life of those views.

 protected:
  std::span<float> vector(std::size_t index) { return vectors_[index].span(); }
  std::size_t vector_count() const { return vectors_.size(); }

 private:
  virtual std::span<float> scalars() { return {}; }

  std::size_t size_;
  processing::Processor& processor_;
  std::vector<processing::Vector> vectors_;
};

// `size` is the number of floats in the shard. Errors name the key, such as "optimizer.momentum".
Result<std::unique_ptr<Optimizer>> make_optimizer(
    const OptimizerConfig& config, std::size_t size,
    processing::Processor& processor = processing::serial_processor());

// Only checks the config, for a program that has no shard.
Status check(const OptimizerConfig& config);
// Checks that the rule leaves a row without a gradient alone, as a table needs.
Status check_for_table(const OptimizerConfig& config);
// Checks that an optimizer which was made with `first` has the state that `later` needs.
Status check_change(const OptimizerConfig& first, const OptimizerConfig& later);

}  // namespace paceline::optim
