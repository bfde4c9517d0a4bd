#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>

#include "paceline/lockstep/coordinator/planning/audits.h"
#include "paceline/lockstep/coordinator/rounds/round_rules.h"

namespace paceline::core::lockstep {

// Connects the TimeBudget to the run. It records each round, and puts a price on each plan.
//
// The time alone is the main script's own time, plus the time that it would have needed for the
// others' parts. Only the second term is an estimate. So long samples, validations and a machine
// whose speed drifts do not look like gains or losses.
class Accounting {
 public:
  Accounting(const RunState& run, Job& job, const Replication& replication, const Audits& audits)
      : run_(run), job_(job), replication_(replication), audits_(audits) {}

  void look_ahead();    // Call it before the budget decides.
  void begin_rounds();  // The first call starts the clock.
  void record(const ClosedRound& closed);
  // Returns null if the budget allows the plan.
  std::optional<Refusal> refusal(const Plan& plan, std::span<const Candidate> candidates) const;

 private:
  struct Totals {
    Time at{};
    std::uint64_t batches = 0;
    WorkerId main{};
    double own = 0;  // Seconds on the main script's stopwatch.
  };

  Totals totals() const;
  bool is_main_alone(const Plan& plan) const;
  double entry_seconds(const Plan& plan, std::span<const Candidate> candidates) const;
  std::optional<double> upkeep(const Plan& plan) const;

  const RunState& run_;
  Job& job_;
  const Replication& replication_;
  const Audits& audits_;
  std::optional<Totals> recorded_;
  std::optional<sync::StepTime> main_time_;  // It outlasts a new trial of the main worker.
  std::map<WorkerId, std::uint64_t> parts_;  // of the last round
  bool was_usual_ = false;  // Whether that round was no audit, and had other workers.
};

}  // namespace paceline::core::lockstep
