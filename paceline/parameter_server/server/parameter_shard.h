#pragma once

#include <optional>
#include <span>
#include <vector>

#include "paceline/optim/shard_optimizer.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/parameter_server/server/calm_copy.h"
#include "paceline/parameter_server/server/script_buffers.h"

namespace paceline::parameter_server {

// A ParameterShard holds one server's part of the model, its optimizer, and the snapshots that the
// server sends.
//
// Invariant: a snapshot never changes, and all who ask for one version share it.
class ParameterShard {
 public:
  // Both outlive the shard.
  ParameterShard(BufferPool& pool, processing::Processor& processor)
      : pool_(&pool), processor_(&processor), calm_(processor) {}

  // Sets the size and a fresh optimizer. The parameters keep their values.
  Status configure(const protocol::Configure& configure);
  bool is_configured() const { return optimizer_.has_value(); }

  // All other methods need a configured shard.
  std::span<const float> parameters() const { return parameters_.span(); }
  std::span<const float> dense() const { return parameters().first(dense_count_); }
  void set_parameters(std::span<const float> values);
  // Returns false, and changes nothing, if the state does not fit the optimizer.
  bool set_state(std::span<const float> vectors, std::span<const float> scalars) {
    return optimizer_->write_state(vectors, scalars);
  }
  std::vector<float> scalars() { return optimizer_->scalars(); }
  Payload parameters_and_state();
  std::size_t checkpoint_bytes() const {  // Of that payload.
    return (1 + optimizer_->state_vectors()) * parameters().size_bytes();
  }

  // Fails if the optimizers cannot make a step with the hyperparameters of a push.
  Status check(std::span<const protocol::Hyperparameters> hyperparameters) const;
  // Returns this shard's part of the squared norm of the update's mean. It changes nothing.
  Result<double> squared_norm(const protocol::Update& update,
                              std::span<const HeldPush* const> pushes, PushMerger& merger) const;
  // Merges the pushes and moves the parameters in one pass over memory. With `will_be_sent`, the
  // same pass makes the snapshot of the new `version`. Returns the ascending places of the rows
  // that have moved.
  Result<std::vector<std::uint64_t>> apply(const protocol::Update& update, Version version,
                                           std::span<const HeldPush* const> pushes,
                                           PushMerger& merger, bool will_be_sent);
  const Payload& snapshot();  // It has only the dense values.
  Payload whole();            // Like a snapshot, but with the tables.

 private:
  std::vector<std::uint64_t> restore();

  BufferPool* pool_;
  processing::Processor* processor_;
  processing::Vector parameters_;
  std::size_t dense_count_ = 0;
  // Under a code all pushes belong to one batch, and the result must not depend on who is late.
  bool has_code_ = false;
  std::optional<optim::ShardOptimizer> optimizer_;
  ScriptBuffers script_buffers_;
  CalmCopy calm_;
  Payload snapshot_;  // Null once the parameters have moved.
};

}  // namespace paceline::parameter_server
