#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>

#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::lockstep {

using protocol::ScriptPhase;

ScriptPhase phase_of(const core::Checkpoint& checkpoint);

// A script may unfreeze layers or train a second model, and its workers get there at different
// times. Their vectors then have different layouts, and must not be averaged (ADR 21). This class
// knows the run's phase, and keeps the workers whose scripts are in another one. Those that are
// ahead wait. Those that are behind pass epochs until they arrive, or must leave.
//
// Invariant: a worker is a member or an outsider, but never both.
class Phases {
 public:
  explicit Phases(const RunState& run);

  const ScriptPhase& current() const { return current_; }
  // Returns true, and keeps the worker as an outsider, if its script is in another phase than the
  // run. The worker must not be in the roster. `weights` is the id of the weights in its last
  // report as a member, or 0.
  bool keeps_out(WorkerId worker, const protocol::Enroll& script, std::uint64_t weights);
  Member* find(WorkerId worker);  // Null unless the worker is an outsider.
  void forget(WorkerId worker) { outsiders_.erase(worker); }

  // Returns the outsider into whose phase the run should go now.
  std::optional<WorkerId> first_in_next() const;
  // Makes all members outsiders, so the caller removes them. Returns those in the phase of `first`.
  std::map<WorkerId, Member> enter(WorkerId first,
                                   const std::function<bool(WorkerId)>& is_receiving);
  bool is_gathering();  // The first step of the phase waits for a worker of the last one.

  // Answers those that are behind. The run is in `epoch`, and with `is_stuck` it stays there.
  void guide(std::uint64_t epoch, bool is_stuck);
  // Returns the workers for which the first step need not wait any longer.
  std::vector<WorkerId> take_unawaited() { return std::exchange(unawaited_, {}); }
  // Why the run must end: its main script cannot reach the phase.
  const std::optional<std::string>& failure() const { return failure_; }

 private:
  struct Outsider {
    Member member;
    ScriptPhase phase;
    std::uint64_t weights = 0;
    bool is_woken = false;
  };

  void dismiss(WorkerId worker);

  const RunState& run_;
  ScriptPhase current_;
  std::uint64_t result_ = 0;  // Id of the weights that ended the last phase, or 0 if unknown.
  std::map<WorkerId, Outsider> outsiders_;
  std::set<WorkerId> expected_;
  std::vector<WorkerId> unawaited_;
  Time began_{};
  std::optional<std::string> failure_;
};

}  // namespace paceline::lockstep
