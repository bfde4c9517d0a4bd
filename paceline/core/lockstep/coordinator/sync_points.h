#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/lockstep/coordinator/findings.h"
#include "paceline/core/lockstep/coordinator/members.h"

namespace paceline::core::lockstep {

// The main script validates, saves and perhaps stops at a sync point: the end of an epoch, or a
// step that it names in Report::sync_step. This class decides what the barrier owes it there (ADR
// 23).
//
// Invariants: (1) the main script has the run's replica at each sync point, even if it sits out;
// (2) no step after a sync point begins until the main script asks for one; (3) if the run passes
// a sync point without a main script, a finding says so.
class SyncPoints {
 public:
  // The run at a barrier.
  struct View {
    std::uint64_t step = 0;
    std::uint64_t epoch = 0;  // Epoch of the scripts that have the replica.
    std::uint64_t until = 0;
    bool is_epoch_over = false;
    bool has_main_replica = false;  // Whether the main worker has the run's replica.
  };
  struct Need {
    enum class Kind : std::uint8_t { Nothing, Time, Replica, EpochOver } kind = Kind::Nothing;
    std::uint64_t run_epoch = 0;  // For EpochOver.
  };

  // The run waits `patience` for a main script that starts again.
  SyncPoints(Duration patience, Members& members, Findings& findings, Outbox& out, RunStats& stats)
      : patience_(patience), members_(members), findings_(findings), out_(out), stats_(stats) {}

  void take(const protocol::Report& report_of_main);
  // Returns the step before which the rounds must end, if their epoch ends before `until`.
  std::uint64_t limit(std::uint64_t until) const;
  // The barrier goes on only with Nothing.
  Need need(const View& run);
  // The run assigns rounds again, in this epoch.
  void resume(std::uint64_t epoch, std::uint64_t step, const Plan& plan, std::uint64_t units);

 private:
  Need need_of(const Presence& main, const View& run) const;
  bool is_reached(const View& run) const;
  bool waits_for_restart(const View& run);
  void count_delay(Duration waited, const Plan& plan, std::uint64_t units);

  const Duration patience_;
  Members& members_;
  Findings& findings_;
  Outbox& out_;
  RunStats& stats_;
  std::uint64_t sync_step_ = 0;                 // 0: none
  std::optional<std::uint64_t> trained_epoch_;  // Epoch of the newest round.
  std::optional<Time> absent_since_;
  std::optional<Time> waits_since_;
  double delay_ = 0;  // Seconds that a faster main worker would have saved.
};

}  // namespace paceline::core::lockstep
