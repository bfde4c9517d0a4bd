#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>

#include "paceline/lockstep/coordinator/recovery/catch_up.h"

namespace paceline::lockstep {

// A moment in which the `ready` workers could go on, but wait for the `awaited` ones.
struct Wait {
  protocol::ExchangeId place;  // Tells one wait from the next.
  // The workers that wait, with their seconds of work on the open exchange.
  std::map<WorkerId, double> ready = {};
  std::set<WorkerId> awaited = {};
  bool is_in_step = false;  // Going on aborts the step.
  double merge_bytes = 0;   // Size of all messages of the awaited merge, if there is one.
  std::optional<double> audit_seconds = {};  // Set in an AuditStep.
  std::map<WorkerId, double> loads = {};     // Positions in the step.
  double regroup_seconds = 0;                // Time to form the group that going on would end.
  bool operator==(const Wait&) const = default;
};

// Decides when a worker is late, so that the run goes on without it (ADR 20). It also keeps the
// record of the stalls.
//
// The rule is an adaptive timeout. A fixed timeout would be too long for steps of 50 ms, and too
// short for steps of a minute. From the moment at which the others begin to wait, a worker gets
//
//   jitter + due + caution * price
//
//   jitter   allowance for the operating system's scheduling, at least kMinJitter
//   due      time that a healthy worker may still need, from its measured steps: expected()
//   price    cost of going on without it: the repeated step, new part sizes, and catching up.
//            It is scaled up by how much slower the others are without the worker. If the step
//            uses a group of NCCL or Gloo, the measured time to form a new one is added
//   caution  1 at first. It halves, down to kMinCaution, while stalls turn out to be long
//
// For example, a worker should need another 0.1 s, and the price is 0.4 s. The worker is late after
// 0.05 + 0.1 + 0.4 = 0.55 s. timeout() computes all but the jitter.
//
// Source: the ski rental problem (Karlin et al. 1988). Nobody can predict how long a stall lasts. A
// run that waits until it has lost the price loses at most twice as much as the best choice. This
// is not ElasticBSP, with which it shares only the idea of predicting a step from measured ones.
//
// Invariant: the deadline of a wait is computed once.
class Stragglers {
 public:
  Stragglers(const RunState& run, const Job& job, const Replication& replication);

  // Returns true if the awaited workers are late. Call it after each input, with null if nobody
  // waits. It sets a timer for the deadline.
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
  struct Expiry {
    Time time{};
    std::uint64_t step = 0;
  };
  struct Record {
    std::optional<Time> away_since;
    Time real_since{};         // For the statistics.
    Duration waited{};         // The others' wait before its last stall.
    std::uint64_t steps = 0;   // Its steps before that stall.
    bool is_repeated = false;  // It had made no step since the stall before.
    Duration away{};
  };

  double timeout(const Wait& wait) const;
  bool is_optional(WorkerId worker, const Wait& wait) const;
  double expected(WorkerId worker, const Wait& wait, double stretch) const;
  std::optional<double> predicted(WorkerId worker, const Wait& wait) const;

  const RunState& run_;
  const Job& job_;
  const Replication& replication_;
  std::optional<Timer> timer_;
  Time wakes_{};
  Duration jitter_;     // Delay that is not a sign of a stall.
  Expiry expiry_;       // When `jitter_` falls back to its minimum.
  double caution_ = 1;  // Share of the price for which the run waits.
  std::map<WorkerId, Record> records_;
};

}  // namespace paceline::lockstep
