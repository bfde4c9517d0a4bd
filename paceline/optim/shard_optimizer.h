#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"
#include "paceline/kernels/update.h"
#include "paceline/optim/mean.h"
#include "paceline/optim/optimizer.h"

namespace paceline::optim {

// What a script has set for one parameter group in one step.
struct Hyperparameters {
  float rate = 1;  // Factor on the update's learning rate.
  OptimizerConfig config;
  std::span<const std::uint32_t> skipped =
      {};  // Ascending indices of its parts without a gradient.
};

// Clipping affects only the trained parameters of one update.
struct Clipping {
  float gradient_scale = 1;
  float max_value = 0;  // Limit for the magnitude of each number of the gradient, unless it is 0.

  // Scales a gradient of that norm down to `max_norm`, unless that is 0.
  static Clipping of(double norm, float max_norm, float max_value);
};

// Updates one shard of a model. The rule for each part depends on its kind:
//   trained: an optimizer of its own updates it, with the config of its group;
//   table: the same, but an update moves only the rows that have a gradient;
//   buffer (running statistics): w <- w - share mean, because workers push old - new values;
//   frozen: it never changes, whatever workers push.
// The result does not depend on how a model is cut into shards and ranges.
//
// A part without a gradient keeps its values and its optimizer's state, as in torch.optim. That
// includes Adam's count of steps, so each part has its own scalars.
class ShardOptimizer {
 public:
  // `configs` has one entry for each parameter group, and at least one. `parts` covers the shard in
  // order, so its counts add up to `size`. If `parts` is empty, all parameters are trained in group
  // 0. Fails if this build does not know an optimizer, if a group has none, or if a table has one
  // that would move all its rows. The processor outlives the result.
  static Result<ShardOptimizer> make(
      std::span<const OptimizerConfig> configs, std::size_t size, std::span<const ShardPart> parts,
      processing::Processor& processor = processing::serial_processor());

  // Fails unless `scheduled` is empty, or has a possible entry for each group.
  Status check(std::span<const Hyperparameters> scheduled) const;

  // Starts one update. Then move() each dense element and each touched row once, in any order.
  // `share` (0 to 1) is the share of its planned samples that the update has. `scheduled` must have
  // passed check(). If it is empty, each group has its first config and the learning rate `lr`.
  void begin(float lr, float share, const Backdating& backdating = {},
             std::span<const Hyperparameters> scheduled = {}, const Clipping& clipping = {});
  // All three start at element `first` of the shard. The same pass copies the new parameters to
  // `snapshot`, unless that is empty.
  void move(std::size_t first, std::span<float> parameters, const Mean& mean,
            std::span<float> snapshot = {});
  // Returns the squared norm of the values that clipping affects. `mean` starts at `first`.
  double squared_norm(std::size_t first, const Mean& mean) const;
  void clear_momentum();  // Of the groups with SGD.

  // ---- state for checkpoints
  // Returns the largest number of state vectors that any of the optimizers keeps.
  std::size_t state_vectors() const { return state_vectors_; }
  // Fills `vectors`, [state_vectors() * size], with one vector after the other. It writes 0 where
  // an optimizer keeps no state.
  void read_state(std::span<float> vectors);
  // Returns the same number of scalars for each part, padded with 0. They are equal on all shards,
  // if each shard has a part for each tensor of the model.
  std::vector<float> scalars();
  // Restores the state that the functions above gave, which may come from a different sharding.
  // Returns false and changes nothing if the sizes do not fit these optimizers.
  bool write_state(std::span<const float> vectors, std::span<const float> scalars);

 private:
  // Calls visit(part, begin, end) for the parts of `count` elements from `first` on. `begin` and
  // `end` count from `first`.
  template <typename Visit>
  void each_part(std::size_t first, std::size_t count, const Visit& visit) const;
  // Calls visit(index, first, state) for each trained part, which begins at element `first`.
  template <typename Visit>
  void each_state(const Visit& visit);

  struct Part {
    std::size_t begin = 0;
    std::size_t end = 0;
    TensorKind kind = TensorKind::Trained;
    std::uint32_t group = 0;
    std::unique_ptr<Optimizer> optimizer = {};  // Null unless the part is trained.
    kernels::Rule rule = {};                    // Of the current update.
  };

  processing::Processor* processor_ = nullptr;
  std::vector<Part> parts_;
  std::vector<OptimizerConfig> configs_;  // As given to make().
  std::size_t state_vectors_ = 0;
  std::size_t scalars_per_part_ = 0;
  Clipping clipping_;
  std::vector<kernels::UpdateBlock> blocks_;  // Kept, because each row of a table has a call.
};

}  // namespace paceline::optim
