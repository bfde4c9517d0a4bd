#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/core/lockstep/planner/choice.h"
#include "paceline/core/machines.h"
#include "paceline/core/options.h"
#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"
#include "paceline/core/transfer.h"

namespace paceline::core::lockstep {

// The epoch in EpochOver once the scripts that trained have ended.
inline constexpr std::uint64_t kAfterTraining = std::uint64_t{1} << 63U;

// Time after which a late worker that says nothing counts as lost.
inline constexpr Duration kLongestStall = std::chrono::minutes(10);

// The state of a worker's weights, from good to bad.
enum class Health : std::uint8_t {
  Sound,
  Drifted,   // They differ from those of the others, whatever their id says.
  Spoiled,   // They are garbage, or lack a step that they claim.
  Diverged,  // They are not finite, so they count as no replica.
};

// The way of a worker that has fallen behind. A worker that joins goes from Current to Follows.
//
//   Current -> Late -> (Recalled) -> Back -> (Follows -> (NeedsCopy)) -> Current
enum class Standing : std::uint8_t {
  Current,    // It trains, or sits out.
  Late,       // Nobody waits for it.
  Recalled,   // The run needs it, and waits for its report.
  Back,       // The next barrier decides how it catches up.
  Follows,    // It catches up while the others train.
  NeedsCopy,  // That has failed.
};

// The coordinator knows this about a worker on its present link. A broken link clears it.
struct Presence {
  protocol::Enroll script;
  std::optional<protocol::Report> report = {};  // Null until the script is between two steps.
  std::uint64_t assigned = 0;                   // The newest round or replica that it got.
  std::optional<protocol::EpochOver> told = {};
  std::optional<Sender> delivery = {};           // A replica is on its way to the worker.
  std::optional<protocol::Position> spare = {};  // Position of the worker's spare (copies.h).
  std::vector<protocol::Finding> findings = {};  // Kept only until the run admits the worker.
  sync::ResizeTimer resizes = {};
  std::uint64_t base = 0;  // Id of its base for merges, once it has all that was sent to it.
  bool is_leaving = false;
  bool is_checking = false;  // It owes the answer to a Check.
  bool keeps_pace = false;  // It has checked whole batches sooner than the run has trained its own.
  Health health = Health::Sound;
  Standing standing = Standing::Current;
  bool is_benched = false;  // The run does not trust its gradients now.

  // The report describes its replica, which does not change until the coordinator says so.
  bool is_idle() const { return report && (report->released >= assigned || report->has_ended); }
  // Its epoch is over, and it has not asked for the next one. It validates or saves, for example.
  bool has_left_loop() const {
    return report && told && told->epoch == report->epoch && told->until == report->until;
  }
  // A script that passes an epoch without training it has no replica of the run.
  bool has_replica() const {
    if (health == Health::Diverged || !is_idle() || report->position.epoch != report->epoch)
      return false;
    return !has_left_loop() || told->run_epoch <= told->epoch || told->run_epoch == kAfterTraining;
  }
  bool has_sound_replica() const { return has_replica() && health == Health::Sound; }
  void worsen(Health found) { health = std::max(health, found); }
  bool has_ended() const { return report && report->has_ended; }
  bool is_willing() const { return report && !report->has_ended && !is_leaving; }
};

// Keeps the workers of a run: who is there, who has failed, and how fast each one and its link are.
//
// Invariant: time in which the coordinator itself was frozen counts as nobody's silence.
class Members {
 public:
  // After the first term the workers of all present machines are awaited, otherwise the local ones.
  Members(Machines machines, std::uint64_t term, const Timeouts& timeouts, Outbox& out,
          RunStats& stats, BufferPool& pool);
  // The caller must remove the workers that are gone, and then call settle().
  Machines::Change update(std::vector<Machine> machines);
  void settle(const Machines::Change& change);
  const Machines& machines() const { return machines_; }
  std::uint32_t size() const { return static_cast<std::uint32_t>(members_.size()); }
  bool is_remote(WorkerId worker) const { return !machines_.is_local(worker); }
  // Otherwise the run takes only its gradients: no replica, no position and no end of a loop.
  bool is_trusted(WorkerId worker) const;
  bool share_a_host(WorkerId a, WorkerId b) const { return machines_.share_a_host(a, b); }
  WorkerId main() const { return machines_.main(); }  // Its script prints, validates and saves.
  Presence* find(WorkerId worker);                    // Null if the worker is not enrolled.
  std::vector<WorkerId> present() const;
  std::vector<WorkerId> trusted() const;  // Those of present() that are trusted.
  std::vector<WorkerId> behind() const;   // The workers whose standing is not Current.
  std::uint64_t last_round() const { return round_; }
  std::uint64_t next_round() { return ++round_; }
  std::uint64_t assign_round(WorkerId worker) { return find(worker)->assigned = next_round(); }

  // ---- who comes and goes
  void enroll(WorkerId worker, const protocol::Enroll& script);
  void heard(WorkerId worker) { members_[worker.value].heard = out_.now(); }
  // `failure` is null if the worker leaves in order.
  void remove(WorkerId worker, std::optional<Failure> failure);
  void give_up(WorkerId worker);  // Notes the failure of a late worker that has lost its link.
  void died(const ProcessDied& died);
  void note(Failure failure);  // remove() and died() call this themselves.
  // Returns the workers that have said nothing for too long. They may be sending `bytes` bytes.
  // Call it on each tick, because it also advances deserted_since() and await_lost_machine().
  std::vector<WorkerId> silent(double bytes);
  bool is_quiet(WorkerId worker, std::size_t bytes) const;  // It has missed two heartbeats.
  // The first step waits for these workers, which have not reported yet.
  std::vector<WorkerId> awaited() const;
  void stop_awaiting(WorkerId worker) { members_[worker.value].is_awaited = false; }
  bool is_gone(WorkerId worker) const {
    return worker.value >= size() || members_[worker.value].is_gone;
  }
  bool is_deserted() const;  // No trusted worker is there, and none comes back.
  bool can_train() const;    // The workers that are not benched can compute a batch together.
  // Call it when the run cannot go on. A lost machine may still be running, with the model. So this
  // returns true for Timeouts::workers after this coordinator has learned of a loss.
  bool await_lost_machine();
  // Since then the workers cannot compute a batch together, and the main script has no other work.
  Time deserted_since() const { return last_present_; }

  // ---- measurements
  void take(WorkerId worker, const protocol::Probe& probe, std::size_t model_bytes);
  void start_probes();   // Call it on each tick.
  void repeat_probes();  // The coordinator was frozen, so the open probes measure nothing.
  // Records `steps` steps like the one that the worker reports.
  void observe(WorkerId worker, const protocol::Report& report, std::uint64_t steps, Traffic way);
  void forget_step_times();
  bool has_link(WorkerId worker) const { return members_[worker.value].link.has_value(); }
  Link link(WorkerId worker) const { return members_[worker.value].link.value_or(Link{}); }
  std::uint64_t window_bytes(WorkerId worker) const;  // For a transfer over its link.
  std::optional<sync::StepTime> step_time(WorkerId worker) const {
    return members_[worker.value].timer.model();
  }
  // Null until the worker's link is measured.
  std::optional<Candidate> candidate(WorkerId worker, const sync::Batching& batch) const;
  // Forgets what is known of workers that have sat out for long, so that they get another trial.
  // True: there was such a worker.
  bool renew_trials(const Plan& plan, const Situation& situation);

 private:
  struct Probing {
    std::size_t bytes = 0;
    double round_trip = 0;
    std::size_t previous_bytes = 0;
    double previous_seconds = 0;
    std::uint64_t number = 0;
    Time sent{};
  };
  // A long stall of a machine breaks its links. That is no failure if the same process comes back.
  struct Absence {
    Failure failure;
    std::uint64_t process_id = 0;
  };
  struct Member {
    std::optional<Presence> presence;
    std::optional<Absence> absence;
    bool is_awaited = false;
    bool is_gone = true;  // No process will take the slot.
    Time heard{};
    bool is_named = false;  // The user knows that it is silent.
    std::optional<Link> link;
    std::optional<Time> probe_by;  // Deadline of the wait for its turn to be probed.
    std::optional<Probing> probing;
    sync::StepTimer timer;
    std::map<Traffic, sync::MovingMedian> overheads;  // seconds
    std::uint64_t steps = 0;                          // Steps that the timer has seen.
    std::uint64_t units = 0;                          // Positions in the last step.
    std::uint64_t largest_part = 0;
    std::optional<Time> out_since;
    std::uint32_t trials = 0;  // Consecutive trials after which it sat out.
  };

  bool covers_a_batch() const;  // The workers can compute a batch with one pass each.
  void resize();
  void measure_link(WorkerId worker);
  void probe(WorkerId worker, Probing probing);

  Machines machines_;
  const Timeouts& timeouts_;
  Outbox& out_;
  RunStats& stats_;
  BufferPool& pool_;
  std::vector<Member> members_;
  std::uint64_t round_;  // Number of the newest round.
  std::uint64_t probes_ = 0;
  std::optional<Time> ticked_;
  Time last_present_{};
  struct Grace {
    Duration left{};  // Time left for the machine that was lost last to come back.
    bool is_announced = false;
  } grace_;
};

}  // namespace paceline::core::lockstep
