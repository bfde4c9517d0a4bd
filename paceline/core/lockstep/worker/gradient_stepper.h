#pragma once

#include "paceline/core/lockstep/worker/stepper.h"

namespace paceline::core::lockstep {

// Mode::Exact. The workers average their gradients after each backward pass.
//
// Invariants:
//   (1) a step uses the mean of an exchange whole or not at all;
//   (2) a step counts only if it has taken every mean that was committed for it.
class GradientStepper : public Stepper {
 public:
  using Stepper::Stepper;

  Action begin_step() override;
  void ready(std::size_t offset, double weight) override;
  bool lend(std::size_t offset, std::span<const float> tensor) override;
  void read_mean(std::size_t offset, std::span<float> tensor) const override {
    mean_.read_mean(offset, tensor);
  }
  void vote(const protocol::Vote& vote) override { open_.vote = vote; }
  bool has_outcome() const override;
  Outcome await_mean() override;
  bool begin_collective() override;
  void offer(double weight, double norm) override;
  void gathered() override;
  bool may_apply(double norm) override;
  bool end_step(std::vector<float> sample) override;
  bool withdraw_step() override;

 protected:
  struct OpenExchange {
    std::shared_ptr<Encoder> encoder;
    protocol::Vote vote;
    std::size_t measured = 0;  // Floats at the end of the vector that are in `squares`.
    double squares = 0;
    std::optional<Time> waits_since;
    bool is_collective = false;

    bool has_begun() const { return encoder || is_collective; }
  };

  Gradient new_gradient() const;
  void measure(std::size_t offset, double weight);
  void send(std::size_t offset, double weight);
  bool record_step(const Ranges& window) override;

  const Time assigned_ = out_.now();
  OpenExchange open_;
  Gradient gradient_;        // of the open exchange
  Gradient mean_;            // of the last exchange, until the next one begins
  std::uint32_t means_ = 0;  // Means that the step has taken. It is the open exchange's index.
  Time pass_began_{};
};

// Mode::Coded. Each part is a pass of its own, and the mean may come before the last one.
class CodedStepper final : public GradientStepper {
 public:
  using GradientStepper::GradientStepper;

  Action begin_step() override;
  void ready(std::size_t offset, double weight) override;
  Outcome await_mean() override;
  bool may_apply(double norm) override;
  Time floor(Duration of_a_batch) const override;

 private:
  bool needs_pass() const { return passes_ < script_.turn.parts.size() && !has_outcome(); }

  std::size_t passes_ = 0;  // Number of complete vectors.
};

}  // namespace paceline::core::lockstep
