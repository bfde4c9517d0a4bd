#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "tests/sim/lockstep/judge.h"

namespace paceline::sim::lockstep {

// Checks the invariants of checked_run.h that span a whole run, also across a resume. A method that
// returns text returns the broken invariant, or nothing.
//
// An exemption depends only on typed facts: the Setup, what the simulator has done to the run, and
// the StopCause. It never depends on the text of a message. Its reason stands beside it.
class Invariants {
 public:
  explicit Invariants(const Setup& setup);  // The setup outlives this object.

  Judge& judge() { return judge_; }
  std::string see(const protocol::Assign& assign);
  std::string see_step(const protocol::Position& position);
  std::string see_main_loop(std::uint64_t own_step, std::uint64_t run_step) const;
  std::string see_epoch(std::uint64_t epoch, const Model& model);
  // Fills in the checkpoint's position. `id` stands for the id that a checkpoint does not keep.
  std::string see_save(const core::Save& save, std::uint64_t id, protocol::Position& position);
  // The run waits for twenty steps, and the last one may have included a long pause. So only one
  // script hangs.
  bool may_hang() { return !std::exchange(has_hung_, true); }
  bool has_hung() const { return has_hung_; }
  void allow_failure() { may_fail_ = true; }
  // The main script has ended, and faults have killed all scripts that had the last model.
  void see_result_killed(std::uint64_t trained) { killed_result_ = trained; }
  std::uint64_t max_trained() const { return max_trained_; }
  void see_exception() { has_failed_ = true; }
  std::string check_end(const Outcome& outcome, core::StopCause cause) const;
  bool has_faults() const;
  void forget_ids() { judge_.forget_ids(); }

 private:
  std::string check_alerts(const Outcome& outcome) const;
  std::string check_verdict(const Outcome& outcome) const;
  std::string check_complete(const Outcome& outcome) const;
  bool excuses_lost_training(const Outcome& outcome) const;
  bool excuses_failure(core::StopCause cause, std::uint64_t saved_positions) const;

  // The guard drops corrupt gradients, and may take a large spike for one.
  bool may_drop_pushes() const { return setup_.program.garbage || setup_.program.spike > 100; }
  bool is_repeatable() const;
  bool must_be_exact() const { return is_repeatable() && !setup_.program.may_count; }
  bool loses_nobody() const;
  bool loses_nothing() const { return loses_nobody() && !may_drop_pushes(); }
  bool ends_without_notice() const;

  const Setup& setup_;
  Judge judge_;
  std::uint64_t max_trained_ = 0;
  std::map<std::uint64_t, std::vector<float>> returns_;  // By epoch.
  bool is_lossy_ = false;
  bool has_hung_ = false;
  bool has_failed_ = false;
  std::uint64_t killed_result_ = 0;
  bool may_fail_;
};

}  // namespace paceline::sim::lockstep
