#pragma once

#include <algorithm>
#include <deque>

#include "paceline/lockstep/worker/gradient_stepper.h"
#include "paceline/lockstep/worker/merge_stepper.h"

namespace paceline::lockstep {

// Keeps a Stepper for each round that the worker has been assigned, and runs them in order.
//
// Invariants:
//   (1) rounds finish in the order of their numbers;
//   (2) only the first round merges, so one merge is in flight at most;
//   (3) an abandoned round's Stepper lives until the script has ended its step.
class RoundQueue {
 public:
  RoundQueue(ScriptState& script, Exchanger& exchanger, core::Outbox& out, bool keeps_origin)
      : script_(script), exchanger_(exchanger), out_(out) {
    if (keeps_origin) script.merger.adopt(0);
  }

  bool take(const protocol::Assign& assign);  // Returns false if the round does not fit.
  void take(const protocol::Commit& commit);
  void abandon(std::uint64_t from_round);
  void release(std::uint64_t round) { assigned_ = std::max(assigned_, round); }
  void restore(const protocol::Position& position, std::uint64_t round);

  // Moves the merges on, which may give the Merger tasks. Returns false if the model is not finite.
  bool advance();
  void cut();
  // Returns Train, Wait, Return if the next step is not before `until`, or Merge.
  Action begin_step(std::uint64_t until);
  // These return null unless the script is in such a step. A result lasts until the step ends.
  Stepper* step() { return stepping_.get(); }
  GradientStepper* gradient_step() { return dynamic_cast<GradientStepper*>(step()); }
  void end_step(std::vector<float> sample);
  void withdraw_step();
  void abort_step();
  // The driver has spent this time on copying or encoding, in a step or for a merge. ScriptLoop
  // counts the time from a merge's action to end_task().
  void count_overhead(Duration overhead);

  bool empty() const { return rounds_.empty(); }
  bool is_settled() const { return !stepping_; }
  bool has_unmerged_steps() const { return merging() && merging()->has_unmerged_steps(); }
  std::uint64_t released() const { return empty() ? assigned_ : rounds_[0]->assign().round - 1; }
  protocol::Report report() const;  // ScriptLoop adds what it knows of the script.

 private:
  std::shared_ptr<Stepper> make_stepper(const protocol::Assign& assign);
  std::shared_ptr<Stepper> current() const;  // The first round that is not pushed.
  MergeStepper* merging() const;  // The first round if it ends with a merge, or else null.
  void pop_if_finished(Stepper& round);

  ScriptState& script_;
  Exchanger& exchanger_;
  core::Outbox& out_;
  std::deque<std::shared_ptr<Stepper>> rounds_;
  std::shared_ptr<Stepper> stepping_;
  std::uint64_t assigned_ = 0;  // The newest round.
  protocol::Report finished_;   // Report of the round that was finished last.
};

}  // namespace paceline::lockstep
