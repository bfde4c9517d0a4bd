#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "paceline/lockstep/worker/worker.h"
#include "paceline/sim/lockstep/model.h"
#include "paceline/sim/speed.h"

namespace paceline::sim::lockstep {

// A Script calls its worker as the Python package does. Each of its states is a method, which
// returns false if the script must wait for its worker.
//
// This script trains one epoch of a known length. tests/sim/lockstep/test_script.h adds everything
// else that real scripts do: more epochs, validation, audits, collectives, errors and hangs.
class Script {
 public:
  struct Options {
    WorkerId id;
    protocol::Enroll enroll;
    bool keeps_origin = true;      // As in paceline::lockstep::WorkerOptions.
    std::uint32_t exchanges = 1;   // Backward passes in a step.
    Duration copy{};               // Time for a copy of the model.
    std::uint32_t batch_cost = 1;  // Work of a whole batch, in steps of the worker's Speed.
    std::function<void(const std::string&)> fail;
  };

  // The references outlive the script.
  Script(Options options, StepClock& clock, Learner& learner, BufferPool& pool);
  virtual ~Script() = default;

  paceline::lockstep::Worker& worker() { return worker_; }
  // Runs until the script waits. Returns when it goes on by itself, or null.
  std::optional<Time> advance(Time now);

 protected:
  using State = bool (Script::*)();
  // A checkpoint has this besides the model.
  struct Loop {
    std::uint64_t epoch = 0;
    std::uint64_t first = 0;  // First step of the epoch.
    float momentum = 0;
  };

  // The tests' script extends these states and actions.
  virtual bool ask();
  virtual bool finish();
  virtual bool begin_pass();
  virtual bool send_half();
  virtual bool end_pass();
  virtual bool await_mean();
  virtual bool end_step();
  virtual void update(double weight);
  virtual void compute_gradient();
  virtual void restore();
  virtual Duration time_of_pass();

  bool end_epoch();
  bool copy();
  bool merge();
  bool end_exchange();
  bool rest() { return false; }

  bool go(State state, Duration after = {});
  bool serve(paceline::lockstep::Action action);
  void reset_step();
  std::uint64_t size_of_pass() const;
  bool is_shared() const {
    return paceline::lockstep::exchanges_gradients(worker_.script().assignment.mode);
  }
  const paceline::lockstep::Ranges& parts_of_pass() const {
    return worker_.script().assignment.parts;
  }
  protocol::StepFlags flags() const;
  void check(std::string wrong);

  Options options_;
  StepClock& clock_;
  Learner& learner_;
  BufferPool& pool_;
  paceline::lockstep::Worker worker_;
  Model model_;
  std::vector<float> base_;
  Loop loop_;

  State state_ = &Script::ask;
  State after_copy_ = nullptr;
  paceline::lockstep::Action copying_ = paceline::lockstep::Action::Wait;
  Time now_{};
  Time busy_since_{};
  Time busy_until_{};
  Duration half_{};  // Duration of half the pass.
  std::uint32_t exchanges_ = 0;
  bool is_void_ = false;
};

}  // namespace paceline::sim::lockstep
