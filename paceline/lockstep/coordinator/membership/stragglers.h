#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>

#include "paceline/lockstep/coordinator/recovery/catch_up.h"

namespace paceline::core::lockstep {

// Some workers could go on, and wait for others.
struct Wait {
  protocol::ExchangeId place;  // Tells one wait from the next.
  // The workers that wait, with their seconds of work on the open exchange.
  std::map<WorkerId, double> ready = {};
  std::set<WorkerId> awaited = {};
  bool is_in_step = false;  // Going on aborts the step.
  double merge_bytes = 0;   // Size of all messages of the awaited merge, if there is one.
  std::optional<double> audit_seconds = {};  // Set in an AuditStep.
  std::map<WorkerId, double> loads = {};     // Positions in the step, each counted with its cost.
  bool operator==(const Wait&) const = default;
};

// Decides when the run goes on without stragglers, and keeps the record of their stalls (ADR 20).
//
// As in ElasticBSP (Zhao et al. 2019, arXiv 2001.01347), the measured steps predict when each
// worker ends. Nobody can predict how long a stall lasts. So the run waits beyond the prediction
// until it has lost as much as going on would cost. That loses at most twice as much as the best
// choice (the rule of ski rental; Karlin et al. 1988). While stalls turn out to be long, it waits
// less.
//
// Invariant: the deadline of a wait is computed once.
class Stragglers {
 public:
  Stragglers(const RunState& run, const Job& job, const Replication& replication);

  // Call it after each input, with null if nobody waits. It sets a timer for the deadline.
  bool is_overdue(std::optional<Wait> wait);
  void begin_stall(const Wait& wait);  // The run goes on without the awaited workers.
  void reported(WorkerId worker);

  // Returns the workers that are behind, and those that were late when their link broke.
  std::set<WorkerId> late() const;

 private:
  struct Timer {
    Wait wait;
    Time since{};
    Time first_since{};  // Start of the first wait for workers that the step does not need.
    std::optional<Time> deadline = {};  // Most waits end before it is worth computing.
  };
  struct Record {
    std::optional<Time> away_since;
    Duration waited{};        // The others' wait before its last stall.
    std::uint64_t steps = 0;  // Its steps before that stall.
    bool is_relapse = false;  // It had made no step since the stall before.
    Duration away{};
  };

  double patience(const Wait& wait) const;
  bool is_optional(WorkerId worker, const Wait& wait) const;
  double expected(WorkerId worker, const Wait& wait, double stretch) const;
  std::optional<double> predicted(WorkerId worker, const Wait& wait) const;

  const RunState& run_;
  const Job& job_;
  const Replication& replication_;
  std::optional<Timer> timer_;
  Time wakes_{};
  Duration jitter_;     // Delay that is no sign of a stall.
  double caution_ = 1;  // Share of the price for which the run waits.
  std::map<WorkerId, Record> records_;
};

}  // namespace paceline::core::lockstep
