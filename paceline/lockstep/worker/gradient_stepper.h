#pragma once

#include "paceline/lockstep/worker/stepper.h"

namespace paceline::lockstep {

// The outcome of an exchange of gradients.
enum class Outcome : std::uint8_t {
  Wait,
  Mean,    // The vector has the weighted mean, and ScriptState::commit describes it.
  Failed,  // There is no mean. The script makes no update, and aborts the step if it can.
  Resend,  // The collective has failed. The script gives the same gradient to ready().
};

// Mode::Synchronous. The workers average their gradients after each backward pass.
//
// Invariants:
//   (1) a step uses the mean of an exchange whole or not at all;
//   (2) a step counts only if it has taken every mean that was committed for it.
class GradientStepper final : public Stepper {
 public:
  using Stepper::Stepper;

  Action begin_step() override;

  // After each backward pass the script calls set_flags(), then ready() as Encoder::pack() says,
  // and then await_mean() until that does not say Wait.
  void ready(std::size_t offset, double weight);
  // Takes tensors in place of the vector's floats, before ready() names them (Gradient::load).
  void load(std::span<const TensorView> tensors, float factor);
  // The mean of the open exchange as far as it has arrived, or else that of the last one.
  const Gradient& mean() const { return open_.has_begun() ? gradient_ : mean_; }
  void set_flags(const protocol::StepFlags& flags) { open_.flags = flags; }
  bool has_outcome() const;
  Outcome await_mean();  // Drivers call it through ScriptLoop.
  // Before await_mean(), the script may read the mean from this offset on. A new attempt first
  // raises the offset to the vector's end. It falls no further once there is an outcome.
  std::size_t arrived();
  // After await_mean(), it puts the gradient that this worker has sent in the place of mean().
  void withdraw_mean();
  // Returns true if the script all-reduces this exchange itself, in ScriptState::group. In place of
  // ready(), it calls offer() when its gradient is complete, and gathered() when it has the sum.
  bool begin_collective();
  void offer(double weight, double norm);
  void gathered();
  // The script has completed the step. A driver calls this before its last wait for floor().
  void end_work();

  bool may_apply(double norm) override;
  bool end_step(std::vector<float> sample) override;
  bool withdraw_step() override;

 private:
  struct OpenExchange {
    std::shared_ptr<Encoder> encoder;
    protocol::StepFlags flags;
    double squares = 0;
    std::size_t arrived = 0;    // Floats at the vector's end whose means the script may have read.
    std::uint32_t attempt = 0;  // The attempt of those means.
    bool is_reading = false;    // Whether the last call of arrived() had new means.
    std::optional<Time> waits_since;
    bool is_collective = false;

    bool has_begun() const { return encoder || is_collective; }
  };

  Gradient new_gradient() const;
  void send(std::size_t offset, double weight);
  bool record_step(const Ranges& batch) override;

  const Time assigned_ = out_.now();
  OpenExchange open_;
  std::shared_ptr<const Encoder> sent_;  // of the last ready()
  Gradient gradient_;                    // of the open exchange
  Gradient mean_;                        // of the last exchange, until the next one begins
  std::uint32_t means_ = 0;  // Means that the step has taken. It is the open exchange's index.
  Time pass_began_{};
};

}  // namespace paceline::lockstep
