#pragma once

#include <optional>

#include "paceline/core/quorum.h"
#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::lockstep {

// Decides when the first workers are there. A run that began with the first worker would soon need
// a state transfer for each other one. After a takeover it could even go on from an old replica,
// while the best one is still connecting. So it waits, with a deadline.
class Startup {
 public:
  explicit Startup(const RunState& run);

  bool is_over() const { return is_over_; }
  bool awaits_a_machine() const;  // The first machine has no worker, and no other one has joined.
  // The script of another host defines the run, so this worker must wait for it.
  bool is_early(WorkerId worker) const;
  core::Quorum& quorum() { return quorum_; }

  void begin();
  // Returns why the run must end, if too few workers have come in time.
  std::optional<core::Stop> advance(bool has_script, bool is_ending);

 private:
  bool has_reconnected(bool is_ending) const;

  const RunState& run_;
  core::Quorum quorum_;
  Time began_{};
  core::Reminder reminder_;
  bool is_over_ = false;
};

}  // namespace paceline::lockstep
