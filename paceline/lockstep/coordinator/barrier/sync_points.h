#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::lockstep {

inline constexpr double kNotableDelay = 3;  // Seconds that a slow main worker may cost in silence.

// Adds to the problem how the user makes that worker the main one.
protocol::Finding slow_main_note(const RunState& run, WorkerId fastest, const std::string& problem);

// The main script validates, saves and perhaps stops at a sync point: the end of an epoch, or a
// step that it names in Report::sync_step. This class tells the barrier what the main script needs
// there, such as more time or a copy of the run's replica (ADR 23).
//
// Invariants: (1) the main script has the run's replica at each sync point;
// (2) no step after a sync point begins until the main script asks for one; (3) if the run passes
// a sync point without a main script, a finding says so.
class SyncPoints {
 public:
  using Remark = std::optional<protocol::Finding>;
  struct Need {
    // Restart: the run waits for a main script that starts again. Skip: it has given up on that.
    enum class Kind : std::uint8_t { Nothing, Time, Replica, EpochOver, Restart, Skip };
    Kind kind = Kind::Nothing;
    std::uint64_t run_epoch = 0;  // For EpochOver.
  };

  SyncPoints(const RunState& run, const Job& job) : run_(run), job_(job) {}

  void take(const protocol::Report& report_of_main);
  // Call it at each barrier. Another worker may have become the main one.
  Remark update_main();
  std::uint64_t limit() const;  // The step before which the rounds must end.
  Need need(const protocol::Position& best, bool is_epoch_over) const;
  Remark note(Need need);  // The barrier acts on it.
  Remark resume();         // The run assigns rounds again.

 private:
  Remark absence() const;
  Remark count_delay(Duration waited);

  const RunState& run_;
  const Job& job_;
  WorkerId main_ = run_.roster.main();
  std::uint64_t sync_step_ = 0;                 // 0: none
  std::optional<std::uint64_t> trained_epoch_;  // Epoch of the newest round.
  std::optional<Time> absent_since_;
  std::optional<Time> waits_since_;
  double delay_ = 0;  // Seconds that a faster main worker would have saved.
};

}  // namespace paceline::lockstep
