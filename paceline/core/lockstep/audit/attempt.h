#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/core/lockstep/audit/readings.h"

namespace paceline::core::lockstep {

// The workers of an audit, and what their script allows.
struct AuditTeam {
  struct Auditor {
    WorkerId id;
    std::uint64_t capacity = 1;  // Most positions that it computes at once.
    double slowdown = 1;         // relative to the trainer
  };
  WorkerId trainer;
  std::vector<Auditor> auditors = {};  // At least one, and the fastest one first.
  sync::Batching batch = {};
  // A framework's adapter can add any number of accumulation windows to a step. A script's own loop
  // may count its iterations, so it makes one reading in each step.
  bool rehearses = false;
  bool has_private_samples = false;  // As in protocol::Auditing.
  // The auditors take no part in the steps, and need not have the trainer's weights. This
  // sends no gradient over a slow link.
  bool is_apart = false;

  // Whether each auditor makes all readings by itself, because no two workers can be compared.
  bool reads_alone() const { return is_apart || has_private_samples; }
};

// One worker trains the whole batch. The others get no part, and may make readings instead.
struct WholeStep {
  WorkerId trainer;
  std::map<WorkerId, protocol::Audit> orders = {};
};

// Says who makes which reading of one batch in which step, and collects the sketches.
//
// The reference is the trainer's real step. With dropout or batch norm, that step differs from its
// parts by chance. A *controlled* attempt therefore switches both off, and its reference is a
// reading too. A script's own loop can make that reading only while an auditor trains.
//
// Invariant: no worker trains on a reading, so a step has the gradient of the script alone.
class AuditAttempt {
 public:
  AuditAttempt(std::uint64_t number, AuditTeam team, bool is_noisy);

  const AuditTeam& team() const { return team_; }
  const std::vector<Reading>& readings() const { return readings_; }
  bool is_controlled() const { return is_controlled_; }
  bool is_extended() const { return is_extended_; }
  std::uint32_t windows_left() const { return windows_ - window_; }
  bool awaits(WorkerId worker) const;  // It has orders, and has not sent all their sketches.

  WholeStep next_step();  // Hands out the readings of one step, or all if the team is apart.
  // Returns the positions of the reading, or 0 if nobody has asked for this sketch.
  std::uint64_t take(WorkerId worker, const protocol::Sketch& sketch);
  // Returns readings that compare() can judge, or none if a sketch is missing.
  std::vector<Reading> complete() const;
  void extend();  // Adds the repeats and twins, which show why the parts differ.

 private:
  std::uint64_t choose_size() const;

  std::uint64_t number_;
  AuditTeam team_;
  bool is_controlled_;
  bool is_extended_ = false;
  std::optional<WorkerId> substitute_;  // It trains while the trainer reads the reference.
  std::vector<Reading> readings_;
  std::uint32_t window_ = 0;  // First window that is not handed out.
  std::uint32_t windows_ = 0;
};

}  // namespace paceline::core::lockstep
