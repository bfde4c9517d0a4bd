#pragma once

#include <cstdint>
#include <memory>
#include <optional>

#include "paceline/parameter_server/ahead/predictor.h"

// A worker with a protocol::Lookahead does not wait for the answer to its push. It begins its next
// step on the weights that it has, and adds one pass after the other to that step. When the answer
// has come, the end of the next pass closes the step, whose mean gradient is the next push:
//
//   passes    | step 7 | step 8 | step 8 | step 9 | step 9 |
//   weights     of 7     of 7     of 7     of 8     of 8
//   network            push 7 -> pull 8  push 8 -> pull 9  push 9
//
// So there is still one release for each push, and one push in flight (ADR 38).
namespace paceline::parameter_server {

// The steps of one incarnation that are made in this way. One of them is *open* at most.
//
// Invariants: (1) all gradients of a step use the weights of one release, its own or the one
// before; (2) no pass begins while these weights lack more than Lookahead::max_missing own samples.
class AheadSteps {
 public:
  explicit AheadSteps(const EncoderOptions& options)
      : predictor_(std::make_shared<Predictor>(options)) {}

  // Opens a released step. Returns its first pass.
  core::Compute open(core::Compute released, const protocol::Lookahead& terms);
  bool is_open() const { return open_.has_value(); }
  Step step() const { return open_->step; }
  void discard() { open_.reset(); }

  bool may_compute() const;
  core::Compute pass(protocol::Range samples, std::uint64_t batch);
  void add(core::GradientComputed pass);

  // `weights` has the parameters that came with the release. `terms` are those of its lease.
  void release(core::Compute weights, std::optional<protocol::Lookahead> terms);
  bool is_released() const { return open_ && open_->release; }
  // Closes the released step, and opens the next one if it may. `has_samples` says that the worker
  // could begin a pass now.
  core::Encode close(PushId push, std::shared_ptr<GradientEncoder> encoder, bool has_samples);

  // From close() until its result has come, the encoder belongs to another thread.
  bool is_encoding() const { return closed_.has_value(); }
  struct Closed {
    std::uint64_t samples = 0;  // Including those that gave no gradient.
    std::uint32_t passes = 0;
    std::optional<Version> earlier_weights = {};  // See protocol::Push.
    bool begins_next = false;
  };
  Closed take_closed() { return *std::exchange(closed_, std::nullopt); }

 private:
  struct Release {
    core::Compute weights;
    std::optional<protocol::Lookahead> terms;
  };
  struct Open {
    Step step = 0;
    core::Compute weights;
    protocol::Lookahead terms;
    std::uint64_t sent = 0;  // Samples of the last step, if `weights` lack them.
    std::optional<Release> release = {};
    std::uint64_t begin = 0;  // Position of the first pass.
    std::uint64_t samples = 0;
    std::uint32_t passes = 0;
    core::GradientComputed mean = {};
  };

  std::shared_ptr<Predictor> predictor_;  // Only the compute thread calls it.
  std::optional<Open> open_;
  std::optional<Closed> closed_;
};

// Whether the pass comes from AheadSteps, and so includes a prediction.
bool is_predicted(const core::Compute& pass);

}  // namespace paceline::parameter_server
