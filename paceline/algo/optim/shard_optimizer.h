#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "paceline/algo/optim/optimizer.h"
#include "paceline/base/tensor.h"

namespace paceline::optim {

// Clipping affects only the trained parameters of one update.
struct Clipping {
  float gradient_scale = 1;
  float max_value = 0;  // Limit for the magnitude of each number of the gradient, unless it is 0.
};

// What a script's scheduler has set for one parameter group.
struct Hyperparameters {
  float rate = 1;  // Factor on the update's learning rate.
  OptimizerConfig config;
};

// Updates one shard of a model. The rule for each part depends on its kind:
//   trained: the optimizer of its group updates it;
//   buffer (running statistics): w <- w - share mean, because workers push old - new values;
//   frozen: it never changes, whatever workers push.
// The result does not depend on how a model is cut into shards and ranges.
class ShardOptimizer {
 public:
  // `configs` has one entry for each parameter group, and at least one. `parts` covers the shard in
  // order, so its counts add up to `size`. If `parts` is empty, all parameters are trained in group
  // 0. Fails if this build does not know an optimizer, or if a group has none.
  static Result<ShardOptimizer> make(std::span<const OptimizerConfig> configs, std::size_t size,
                                     std::span<const ShardPart> parts);

  // Fails unless `scheduled` is empty, or has a possible entry for each group.
  Status check(std::span<const Hyperparameters> scheduled) const;

  // Starts one update. Then move() each element once, in ranges of any order. `share` (0 to 1) is
  // the share of its planned samples that the update has. `scheduled` must have passed check().
  // If it is empty, each group has its first config and the rate `lr`.
  void begin(float lr, float share, const Backdating& backdating = {},
             std::span<const Hyperparameters> scheduled = {}, const Clipping& clipping = {});
  // Both spans start at element `first` of the shard.
  void move(std::size_t first, std::span<float> parameters, std::span<const float> mean);

  // ---- state for checkpoints
  // Returns the largest number of state vectors that any of the optimizers keeps.
  std::size_t state_vectors();
  // Fills `vectors`, [state_vectors() * size], with one vector after the other. It writes 0 where
  // an optimizer keeps no state.
  void read_state(std::span<float> vectors);
  // Returns the scalars of all optimizers, concatenated. They are the same on every shard.
  std::vector<float> scalars();
  // Restores the state that the functions above gave, which may come from a different sharding.
  // Returns false and changes nothing if the sizes do not fit these optimizers.
  bool write_state(std::span<const float> vectors, std::span<const float> scalars);

 private:
  std::span<const float> clip(std::span<const float> gradient);  // Valid until the next call.

  // Calls visit(vector, first, numbers) for each state vector of each trained part.
  template <typename Visit>
  void each_run(const Visit& visit);

  struct Part {
    std::size_t end = 0;
    TensorKind kind = TensorKind::Trained;
    std::uint32_t group = 0;
  };
  struct Group {
    std::size_t first = 0;   // Start of the optimizer's range, which ends with the group.
    OptimizerConfig config;  // As given to make().
    std::unique_ptr<Optimizer> optimizer;
  };

  std::vector<Part> parts_;  // Neighbouring parts differ in kind or group.
  std::vector<Group> groups_;
  float share_ = 1;
  Clipping clipping_;
  std::vector<float> clipped_;
};

}  // namespace paceline::optim
