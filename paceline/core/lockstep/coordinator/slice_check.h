#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/core/lockstep/coordinator/run_state.h"

namespace paceline::core::lockstep {

inline constexpr std::uint64_t kCheckSteps = 3;

// Lets the workers test whether the parts of a batch add up to the whole, before the run first
// slices a batch, when a worker asks for it, and rarely otherwise. A check runs a script's loop
// kCheckSteps times. Meanwhile one worker makes as many steps alone, so the counters of all loops
// agree again afterwards.
class SliceCheck {
 public:
  SliceCheck(RunState& run, const Job& job) : run_(run), job_(job) {}

  void take(WorkerId worker, const protocol::Finding& finding);
  void note(const Plan& plan);  // The run trains with this plan.

  // Says whether `plan` needs a check before `step`.
  bool is_due(const Plan& plan, std::uint64_t step) const;
  void begin(const Plan& plan, std::span<const Candidate> candidates, std::uint64_t step);
  std::optional<Plan> plan() const;  // Null unless a check is open.
  bool needs_barrier(std::uint64_t step) const { return open_ && step >= end_; }
  // Call it at each barrier. It closes the check when it is time. True: the barrier must wait.
  bool holds_barrier(std::span<const Candidate> candidates, std::uint64_t step);
  // True: the worker's loop has had exactly the iterations of the steps before `step`.
  bool is_level(WorkerId worker, std::uint64_t step) const {
    return step == end_ && level_.contains(worker);
  }
  bool is_running() const { return !asked_.empty(); }  // Some worker has not answered yet.
  bool is_running(WorkerId worker) const { return asked_.contains(worker); }
  void forget(WorkerId worker) { asked_.erase(worker); }
  // Frees the workers that still check, for training. False: there is none.
  bool cancel() { return !std::exchange(asked_, {}).empty(); }

 private:
  struct Open {
    WorkerId trainer;
    std::vector<std::pair<WorkerId, Duration>> answers = {};  // Times until the verdicts.
    std::optional<Duration> trained = {};                     // Time of the trainer's steps.
  };

  bool slices(const Plan& plan) const;
  void close();
  void judge(protocol::Verdict verdict, const std::string& doubt);

  RunState& run_;
  const Job& job_;
  std::set<WorkerId> asked_;
  std::optional<Open> open_;
  Time began_ = run_.out.now();               // Start of the last check.
  std::uint64_t end_ = run_.progress.step();  // First step after it.
  std::set<WorkerId> level_;  // Its workers, without those that had missed steps before.
  bool can_repeat_ = true;
  bool is_wanted_ = false;  // A worker has seen a loss that the last check has not covered.
};

}  // namespace paceline::core::lockstep
