#pragma once

#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/lockstep/worker/exchanger.h"
#include "paceline/lockstep/worker/script_state.h"

namespace paceline::lockstep {

// Leads a script through one round. Each mode has a subclass, and RoundQueue chooses it.
//
// Invariants:
//   (1) one step is open at most, and none begins in a round that is over or abandoned;
//   (2) an aborted step leaves the position as it was, unless it has called forbid_abort().
class Stepper {
 public:
  Stepper(std::shared_ptr<RoundExchange> exchange, ScriptState& script, core::Outbox& out)
      : exchange_(std::move(exchange)), script_(script), out_(out) {}
  virtual ~Stepper() = default;

  const protocol::Assign& assign() const { return exchange_->assign(); }
  std::uint64_t next_step() const { return assign().step + passed_; }
  virtual bool is_over() const { return passed_ == assign().steps; }  // No step is left.
  virtual bool is_finished() const { return is_over(); }
  virtual bool abandon();  // Returns false if the round still counts.
  protocol::Report report();

  // ---- between two steps
  virtual Action begin_step();  // Returns Train or Merge.

  // ---- in a step
  // If Assignment::checks_norm, the script gives the norm of its gradient before each update, and
  // without an exchange also after the backward pass. Returns false if the script ends the step
  // without an update.
  virtual bool may_apply(double norm);
  // The script can no longer undo the step. It calls this before an update at the latest.
  void forbid_abort() { step_->forbids_abort = true; }
  // A driver that emulates a slow machine delays the exchange of a complete gradient, and
  // end_step(), until this time. A part takes its share of the minimum time for a whole batch.
  Time floor(Duration of_a_batch, bool is_in_exchange) const;
  virtual void count_overhead(Duration overhead);
  // Returns false if the round cannot go on. It never goes on after abort_step().
  virtual bool end_step(std::vector<float> sample);
  virtual bool withdraw_step();  // The script has not made the step that it was given.
  void abort_step();

 protected:
  struct Step {
    Time began;
    std::uint64_t positions;  // The step's time stands for these.
    Duration waited{};
    Duration overhead{};
    bool is_failed = false;
    bool forbids_abort = false;
  };

  // Adds a step that counts to the position. Returns whether it has trained just `batch`.
  virtual bool record_step(const Ranges& batch);
  void note_applied(double norm);
  Duration share_of(Duration of_a_batch, std::uint64_t positions) const;

  std::shared_ptr<RoundExchange> exchange_;
  ScriptState& script_;
  core::Outbox& out_;
  std::optional<Step> step_;
  std::uint64_t passed_ = 0;  // Steps of the round that the script has passed.
  bool is_abandoned_ = false;
  Duration overhead_{};
  Duration exchange_time_{};

 private:
  Duration round_time_{};
  // The time and the positions of each step that has a usual size.
  std::vector<std::pair<Duration, std::uint64_t>> times_;
  double largest_norm_ = 0;
  std::vector<float> sample_;
};

// Mode::Alone. The script first gets back the change that earlier merges have not sent.
class AloneStepper final : public Stepper {
 public:
  using Stepper::Stepper;
  Action begin_step() override;
};

}  // namespace paceline::lockstep
