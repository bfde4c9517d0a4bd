#pragma once

#include <optional>
#include <span>
#include <string>

#include "paceline/algo/coding/ranks.h"
#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::core::lockstep {

// Keeps Situation::ranks under a low-rank code, and recommends that code to a run without one. The
// scripts make, rebuild and check the sketches, so the engine only averages a shorter vector.
class LowRank {
 public:
  LowRank(const RunState& run, Job& job);

  void take(const protocol::Report& report);
  void take(const protocol::Projection& reading);
  void end_round(bool had_gradients, std::span<const Candidate> workers);
  // Returns a plan without a code while the first ranks need a test, or else null.
  std::optional<Plan> test_plan(std::span<const Candidate> candidates) const;
  std::string around(const std::string& code) const;  // Adds the sketches to a code's name.

 private:
  bool can_fail() const;
  double saved_bytes() const;
  void publish();
  void warn_without_saving();
  void advise(std::span<const Candidate> workers);

  const RunState& run_;
  const protocol::Enroll& script_;
  Situation& situation_;
  std::uint64_t first_rank_;
  coding::RankTracker tracker_;
  std::uint64_t steps_ = 0;  // The tracker's clock.
  bool is_promising_ = false;
  bool has_warned_ = false;
};

}  // namespace paceline::core::lockstep
