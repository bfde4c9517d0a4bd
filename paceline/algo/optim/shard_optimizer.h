#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "paceline/algo/optim/optimizer.h"
#include "paceline/base/tensor.h"

namespace paceline::optim {

// Moves a shard of a whole model, each part by its kind:
//   trained: as the update optimizer of its group says;
//   buffer (running statistics): w <- w - share mean, because workers push old - new values;
//   frozen: never, whatever workers push.
// The result does not depend on how a model is cut into shards and ranges.
class ShardOptimizer {
 public:
  // configs: of each group of parameters, at least one. parts: of the whole shard, in order; their
  // counts add up to size. None: all is trained, in group 0. Error: an optimizer that this build
  // does not know, or a group without one.
  static Result<ShardOptimizer> make(std::span<const OptimizerConfig> configs, std::size_t size,
                                     std::span<const ShardPart> parts);

  // One update: begin(), then each element once, in ranges of any order. share: of the samples that
  // the update was planned to have, 0 to 1. momentum: as Optimizer::begin(). rates: lr is
  // multiplied by that of each group; those that are missing are 1.
  void begin(float lr, float share, const Momentum* momentum = nullptr,
             std::span<const float> rates = {});
  // parameters, mean: those from the `first` on.
  void move(std::size_t first, std::span<float> parameters, std::span<const float> mean);

  // ---- its state, for a checkpoint
  // How many numbers the optimizer with the most keeps for a parameter.
  std::size_t state_vectors();
  // [state_vectors() * size]: one vector after the other, 0 where an optimizer keeps nothing.
  void read_state(std::span<float> vectors);
  // What the optimizers keep for all parameters, one optimizer after the other: the same on every
  // shard.
  std::vector<float> scalars();
  // Takes what the functions above gave, perhaps of a shard that was cut in another way. False:
  // the sizes are not those of these optimizers, and nothing has changed.
  bool write_state(std::span<const float> vectors, std::span<const float> scalars);

 private:
  // Calls visit(vector, first, numbers) for each run of them.
  template <typename Visit>
  void each_run(const Visit& visit);

  struct Part {
    std::size_t end = 0;
    TensorKind kind = TensorKind::Trained;
    std::uint32_t group = 0;
  };
  struct Group {
    std::size_t first = 0;  // its optimizer holds the numbers from there to the group's last one
    std::unique_ptr<Optimizer> optimizer;
  };

  std::vector<Part> parts_;  // neighbours differ
  std::vector<Group> groups_;
  float share_ = 1;
};

}  // namespace paceline::optim
