#pragma once

#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/core/lockstep/worker/exchanger.h"
#include "paceline/core/lockstep/worker/script_state.h"

namespace paceline::core::lockstep {

// The outcome of an exchange of gradients.
enum class Outcome : std::uint8_t {
  Wait,
  Mean,    // The vector has the weighted mean, and ScriptState::commit describes it.
  Void,    // There is no mean. The script makes no update, and aborts the step unless it is pinned.
  Resend,  // The collective has failed. The script gives the same gradient to ready().
};

// The calls of a script in a step. This class itself answers a script that is in no step.
class OpenStep {
 public:
  virtual ~OpenStep() = default;

  // With Mode::Exact and Mode::Coded the script exchanges its vector after each backward pass. It
  // calls ready() as Encoder::ready() says, and then await_mean() until that does not say Wait.
  //
  // Under a code a step has one such exchange. The script calls await_mean() after the last pass,
  // or after any pass if has_outcome(). Before its first pass, it may exchange a vote without
  // the code: it gives the vector's size as `offset`.
  virtual void ready(std::size_t /*offset*/, double /*weight*/) {}
  // As in Gradient. False: the script must copy the tensor into the vector.
  virtual bool lend(std::size_t /*offset*/, std::span<const float>) { return false; }
  virtual void read_mean(std::size_t /*offset*/, std::span<float>) const {}
  virtual void vote(const protocol::Vote&) {}  // Before the ready() that completes the vector.
  virtual bool has_outcome() const { return true; }
  virtual Outcome await_mean() { return Outcome::Void; }  // Drivers call it through ScriptLoop.
  // True: the script all-reduces this exchange itself, in ScriptState::group. In place of ready(),
  // it calls offer() when its gradient is complete, and gathered() when it has the sum.
  virtual bool begin_collective() { return false; }
  virtual void offer(double /*weight*/, double /*norm*/) {}
  virtual void gathered() {}
  // If Turn::is_screened, the script gives the norm of its gradient before each update, and without
  // an exchange also after the backward pass. False: the script ends the step without an update.
  virtual bool may_apply(double /*norm*/) { return false; }
  // The script can no longer undo the step. It calls this before an update at the latest.
  virtual void pin() {}
  // A driver that imitates a slow machine delays a ready() with offset 0, and end_step(), until
  // this time. A part takes its share of the least time for a whole batch.
  virtual Time floor(Duration /*of_a_batch*/) const { return {}; }
};

// Leads a script through one round. Each mode has a subclass, and RoundQueue chooses it.
//
// Invariants:
//   (1) one step is open at most, and none begins in a round that is over or abandoned;
//   (2) an aborted step leaves the position as it was, unless it is pinned.
class Stepper : public OpenStep {
 public:
  Stepper(std::shared_ptr<RoundExchange> exchange, ScriptState& script, Outbox& out)
      : exchange_(std::move(exchange)), script_(script), out_(out) {}

  const protocol::Assign& assign() const { return exchange_->assign(); }
  std::uint64_t next_step() const { return assign().step + passed_; }
  virtual bool is_over() const { return passed_ == assign().steps; }  // No step is left.
  virtual bool is_finished() const { return is_over(); }
  virtual bool abandon();  // False: the round still counts.
  protocol::Report report();

  // ---- between two steps
  virtual void skip_steps_of_others(std::uint64_t /*until*/) {}
  virtual Action begin_step();  // Returns Train or Merge.

  // ---- in a step
  bool has_outcome() const override { return step_->is_void || is_abandoned_; }
  bool may_apply(double norm) override;
  void pin() override { step_->is_pinned = true; }
  Time floor(Duration of_a_batch) const override;
  virtual void count_overhead(Duration overhead);
  // False: the round cannot go on. It never goes on after abort_step().
  virtual bool end_step(std::vector<float> sample);
  virtual bool withdraw_step();  // The script has not made the step that it was given.
  void abort_step();

 protected:
  struct Step {
    Time began;
    std::uint64_t units;  // Positions that the step's time stands for.
    Duration waited{};
    Duration overhead{};
    bool is_void = false;
    bool is_pinned = false;
  };

  // Adds a step that counts to the position. Returns whether it has trained just `window`.
  virtual bool record_step(const Ranges& window);
  void note_applied(double norm);
  Duration share_of(Duration of_a_batch, std::uint64_t units) const;

  std::shared_ptr<RoundExchange> exchange_;
  ScriptState& script_;
  Outbox& out_;
  std::optional<Step> step_;
  std::uint64_t passed_ = 0;  // Steps of the round that the script has passed.
  bool is_abandoned_ = false;
  Duration overhead_{};
  Duration exchange_time_{};

 private:
  std::vector<std::pair<Duration, std::uint64_t>> times_;  // Each step's time and positions.
  double largest_norm_ = 0;
  std::vector<float> sample_;
};

// Mode::Alone. The script first gets back the change that earlier merges have not sent.
class SoloStepper final : public Stepper {
 public:
  using Stepper::Stepper;
  Action begin_step() override;
};

}  // namespace paceline::core::lockstep
