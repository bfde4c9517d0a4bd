#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/base/time.h"
#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/lockstep/coordinator/membership/roster.h"

namespace paceline::lockstep {

struct RunState;

// Time after which a straggler that says nothing counts as lost.
inline constexpr Duration kMaxStall = std::chrono::minutes(10);

// Detects failures, and knows which absent workers may still come. A frozen machine closes no link,
// so only its silence shows the loss. A worker that restarts or sends a large replica is silent
// too. Without these distinctions, a run would wait for ever, or end while its only model is on its
// way back.
class Liveness {
 public:
  // The first coordinator awaits the workers that begin the run. A later one awaits the workers of
  // all present machines.
  explicit Liveness(const RunState& run);

  std::uint32_t ranks() const { return static_cast<std::uint32_t>(slots_.size()); }
  bool is_quiet(WorkerId worker, std::size_t bytes) const;  // It has missed two heartbeats.
  bool is_awaited(WorkerId worker) const { return slots_[worker.value].is_awaited; }
  // The first step waits for these workers, which have not reported yet.
  std::vector<WorkerId> awaited() const;
  bool is_gone(WorkerId id) const { return id.value >= ranks() || slots_[id.value].is_gone; }
  // The worker has broken the protocol too often. Only another host gets its rank again.
  bool is_banned(WorkerId worker) const {
    return slots_[worker.value].violations >= kMaxViolations;
  }
  bool has_no_workers() const;  // No worker is there, and none comes back.
  // Returns the last time at which the workers could train, or the main script was busy.
  Time no_workers_since() const { return last_present_; }
  void restart_clock() { last_present_ = now(); }  // of no_workers_since()

  void update(
      const core::Machines::Change& change);  // The workers that are gone are removed already.
  void enroll(WorkerId worker, std::uint64_t process_id);
  void heard(WorkerId worker) { slots_[worker.value].heard = now(); }
  void remove(WorkerId member, std::optional<core::Failure> failure);
  void give_up(WorkerId worker);  // Notes the failure of a straggler that has lost its link.
  void died(const core::ProcessDied& died);
  void note(core::Failure failure);       // remove() and died() call this themselves.
  void count_violation(WorkerId worker);  // Its message was unreadable, or did not fit the run.
  void stop_awaiting(WorkerId worker) { slots_[worker.value].is_awaited = false; }
  // Returns the workers that have said nothing for too long. They may be sending `bytes` bytes.
  std::vector<WorkerId> tick(double bytes);
  // Call it when the run cannot go on. A lost machine may still be running, with the model. So this
  // returns true for Timeouts::workers after this coordinator has learned of a loss.
  bool await_lost_machine();

 private:
  static constexpr std::uint32_t kMaxViolations = 3;

  // A long stall of a machine breaks its links. That is not a failure if the same process comes
  // back.
  struct Absence {
    core::Failure failure;
    std::uint64_t process_id = 0;
  };
  struct Slot {
    std::optional<Absence> absence = {};
    bool is_awaited = false;
    bool is_gone = true;  // No process will take the slot.
    Time heard{};
    bool is_named = false;  // The user knows that it is silent.
    std::uint32_t violations = 0;
  };
  Time now() const;

  const RunState& run_;
  std::vector<Slot> slots_;  // [ranks]
  std::optional<Time> ticked_;
  Time last_present_{};
  struct Grace {
    Duration left{};  // Time left for the machine that was lost last to come back.
    bool is_announced = false;
  } grace_;
};

}  // namespace paceline::lockstep
