#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <span>

#include "paceline/core/lockstep/coordinator/run_state.h"

namespace paceline::core::lockstep {

// Finds out whether slicing has caused a script's error. The script that fails on a part tightens
// the rule for parts, and starts again. The run waits at that step, and the same worker trains it
// alone. If the worker fails again, the error is an ordinary one, and the old rule returns.
//
// Other workers may have completed the step. The worker then tries a later batch, and the others
// have shown that the step works. They cannot show that for the main script's own code.
class Retries {
 public:
  struct Outcome {
    std::optional<protocol::PartRule> rule;  // The old rule, if it returns.
    std::optional<protocol::Finding> finding;
    std::optional<std::string> failure;
  };

  Retries(const RunState& run, const Job& job) : run_(run), job_(job) {}

  void take(WorkerId worker, const protocol::Finding& finding);  // before it changes the rule
  Outcome advance();
  bool holds_barrier(std::span<const Candidate> candidates) const;
  std::optional<Plan> plan(std::span<const Candidate> candidates) const;  // Null without a retry.
  void note(const Plan& plan, std::uint64_t step);  // The run assigns a round from this step on.

 private:
  struct Retry {
    protocol::Finding error;  // Its number is the step.
    std::uint64_t failed_process = 0;
    Time deadline{};
    std::optional<std::uint64_t> end = {};  // First step after the retry, once it has begun.
  };

  std::optional<WorkerId> next() const;
  bool is_back(WorkerId worker) const;
  bool is_over(WorkerId worker, const Retry& retry, Outcome& outcome);
  static void leave_unexplained(const protocol::Finding& error, Outcome& outcome);

  const RunState& run_;
  const Job& job_;
  std::map<WorkerId, Retry> open_;
  std::set<WorkerId> faulty_;  // Workers that have failed a retry. Nobody waits for them again.
  std::optional<protocol::PartRule> old_rule_;  // Null if the present rule must stay.
};

}  // namespace paceline::core::lockstep
